// Package trace has requests be parts of distributed traces: it reads and writes the W3C's trace context, and exports a span
// of each sampled request by OTLP. The data paths only fill a record that is there already; a goroutine makes spans of them.
//
// May import only the standard library and OpenTelemetry's SDK.
package trace

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	sdk "go.opentelemetry.io/otel/sdk/trace"
)

// Config of a Tracer. Endpoint and Log must be set.
type Config struct {
	// Endpoint is the URL of an OTLP/HTTP receiver. One without a path gets the standard's, /v1/traces.
	Endpoint string
	// Sample is the share, 0 to 1, of the traces that begin here that are recorded. Of others whoever began them decides.
	Sample float64
	// Instance names this gateway among others.
	Instance string
	Queue    int // spans that may wait to be exported; 2048
	Log      *slog.Logger
}

// Span is the record of a request, from its head to the last byte of its answer. It belongs to the request from Begin to End
// or Drop.
type Span struct {
	Context
	Parent SpanID // none: the trace begins here

	Method, Path, Host, Agent []byte // as sent, cut at 1 KiB: Note
	Client                    netip.AddrPort
	Scheme                    string
	Protocol                  string // version of HTTP: "1.1", "2"
	App, Service, Route       string // Route as `holdfast route ls` has it
	Template                  string // path that the route takes
	Replica                   string // "": none answered
	Release                   int
	Start                     time.Time
	Took                      time.Duration
	Status                    int // 0: the client was gone
	In, Out                   int64
	Tries                     int
	Error                     string
}

// maxText is how much of a text of a client's a span has.
const maxText = 1 << 10

// Note sets what the request says of itself. It copies.
func (s *Span) Note(method, path, host, agent []byte) {
	for _, text := range [...]struct {
		to   *[]byte
		from []byte
	}{{&s.Method, method}, {&s.Path, path}, {&s.Host, host}, {&s.Agent, agent}} {
		*text.to = append((*text.to)[:0], text.from[:min(len(text.from), maxText)]...)
	}
}

// Tracer makes and exports spans. A nil Tracer has requests pass as they are. Safe for concurrent use.
type Tracer struct {
	cfg      Config
	exporter sdk.SpanExporter
	free     chan *Span
	full     chan *Span // as long as free: a span that there is always fits
	dropped  atomic.Uint64
	exported atomic.Uint64
}

// New returns a Tracer that exports once Run runs. It connects to nothing yet. What the environment says of OTLP otherwise
// (OTEL_EXPORTER_OTLP_HEADERS, …_TIMEOUT, …_CERTIFICATE) holds.
func New(cfg Config) (*Tracer, error) {
	endpoint, err := endpointOf(cfg.Endpoint)
	if err != nil {
		return nil, err
	}
	if cfg.Sample < 0 || cfg.Sample > 1 {
		return nil, fmt.Errorf("sample %v of the traces: want a share from 0 to 1", cfg.Sample)
	}
	exporter, err := otlptracehttp.New(context.Background(), otlptracehttp.WithEndpointURL(endpoint), otlptracehttp.WithRetry(retry))
	if err != nil {
		return nil, fmt.Errorf("export traces to %s: %w", endpoint, err)
	}
	if cfg.Queue == 0 {
		cfg.Queue = 2048
	}
	t := &Tracer{cfg: cfg, exporter: exporter, free: make(chan *Span, cfg.Queue), full: make(chan *Span, cfg.Queue)}
	spans := make([]Span, cfg.Queue)
	for i := range spans {
		t.free <- &spans[i]
	}
	return t, nil
}

// endpointOf returns where spans are posted.
func endpointOf(text string) (string, error) {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return "", fmt.Errorf("%s is no address of an OTLP receiver: want one such as http://collector:4318", text)
	}
	if strings.Trim(u.Path, "/") == "" {
		u.Path = "/v1/traces"
	}
	return u.String(), nil
}

// CheckEndpoint reports why text can be no Config.Endpoint.
func CheckEndpoint(text string) error {
	_, err := endpointOf(text)
	return err
}

// Begin makes a request that came with the traceparent header parent (nil: none, or several) part of its trace, or begins
// one. next is what is passed on; known reports whether parent was a header, so that its tracestate is passed on too. The
// span is nil when it is not to be recorded; else exactly one of End and Drop must be called with it.
func (t *Tracer) Begin(parent []byte) (next Context, known bool, span *Span) {
	from, known := Parse(parent)
	if next = from; !known {
		next = Context{Trace: newID(), Flags: RandomID}
		if t.cfg.Sample > 0 && rand.Float64() < t.cfg.Sample {
			next.Flags |= Sampled
		}
	}
	next.Span = newSpanID()
	if !next.Sampled() {
		return next, known, nil
	}
	select {
	case span = <-t.free:
		span.Context, span.Parent = next, from.Span
	default:
		t.dropped.Add(1)
	}
	return next, known, span
}

// End has span exported.
func (t *Tracer) End(span *Span) { t.full <- span }

// Drop gives up a span whose request was none. It may be called with nil.
func (t *Tracer) Drop(span *Span) {
	if span != nil {
		t.release(span)
	}
}

func (t *Tracer) release(s *Span) {
	*s = Span{Method: s.Method, Path: s.Path, Host: s.Host, Agent: s.Agent}
	t.free <- s
}

// Exported returns how many spans the receiver has taken, and how many it has not got: too many waited, or it refused them or
// could not be reached.
func (t *Tracer) Exported() (exported, dropped uint64) {
	if t == nil {
		return 0, 0
	}
	return t.exported.Load(), t.dropped.Load()
}
