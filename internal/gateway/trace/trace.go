// Package trace adds requests to distributed traces. It reads and writes W3C trace context and
// exports a span for each sampled request over OTLP. The data paths only fill in preallocated
// records; a goroutine converts them to spans.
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

// Config configures a Tracer. Endpoint and Log are required.
type Config struct {
	// Endpoint is the URL of an OTLP/HTTP receiver. The default path is /v1/traces.
	Endpoint string
	// Sample is the fraction (0 to 1) of new traces that are recorded. For existing traces, the
	// caller's sampling decision applies.
	Sample float64
	// Instance identifies this gateway.
	Instance string
	Queue    int // spans that may wait to be exported; 2048
	Log      *slog.Logger
}

// Span is the record of a request, from its head to the last byte of its response. The request owns
// it from Begin until End or Drop.
type Span struct {
	Context
	Parent SpanID // zero for a root span

	Method, Path, Host, Agent []byte // as sent, truncated to 1 KiB; set by Note
	Client                    netip.AddrPort
	Scheme                    string
	Protocol                  string // version of HTTP: "1.1", "2"
	App, Service, Route       string // Route as `holdfast route ls` prints it
	Template                  string // the route's path pattern
	Replica                   string // "" if no replica was tried
	Release                   int
	Start                     time.Time
	Took                      time.Duration
	Status                    int // 0: the client was gone
	In, Out                   int64
	Tries                     int
	Error                     string
}

// maxText limits the length of client-supplied text in a span.
const maxText = 1 << 10

// Note copies the request's method, path, host and user agent into s.
func (s *Span) Note(method, path, host, agent []byte) {
	for _, text := range [...]struct {
		to   *[]byte
		from []byte
	}{{&s.Method, method}, {&s.Path, path}, {&s.Host, host}, {&s.Agent, agent}} {
		*text.to = append((*text.to)[:0], text.from[:min(len(text.from), maxText)]...)
	}
}

// Tracer creates and exports spans. With a nil Tracer, requests are not traced. Safe for concurrent
// use.
type Tracer struct {
	cfg      Config
	exporter sdk.SpanExporter
	free     chan *Span
	full     chan *Span // same capacity as free, so sends never block
	dropped  atomic.Uint64
	exported atomic.Uint64
}

// New returns a Tracer that exports spans once Run is called. It does not connect yet. The other
// OTLP environment variables (OTEL_EXPORTER_OTLP_HEADERS, …_TIMEOUT, …_CERTIFICATE) apply.
func New(cfg Config) (*Tracer, error) {
	endpoint, err := endpointOf(cfg.Endpoint)
	if err != nil {
		return nil, err
	}
	if cfg.Sample < 0 || cfg.Sample > 1 {
		return nil, fmt.Errorf("trace sample rate %v: want a value from 0 to 1", cfg.Sample)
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
		return "", fmt.Errorf("%s is not a valid OTLP receiver address: want one such as http://collector:4318", text)
	}
	if strings.Trim(u.Path, "/") == "" {
		u.Path = "/v1/traces"
	}
	return u.String(), nil
}

// CheckEndpoint returns an error if text is not a valid Config.Endpoint.
func CheckEndpoint(text string) error {
	_, err := endpointOf(text)
	return err
}

// Begin joins a request to the trace in its traceparent header, parent, or starts a new trace.
// parent is nil unless there is exactly one such header. next is the context to forward. known
// reports whether parent was valid, in which case tracestate is forwarded too. span is nil if the
// request is not recorded; otherwise the caller must pass it to exactly one of End and Drop.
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

// End queues span for export.
func (t *Tracer) End(span *Span) { t.full <- span }

// Drop releases a span without exporting it. It may be called with nil.
func (t *Tracer) Drop(span *Span) {
	if span != nil {
		t.release(span)
	}
}

func (t *Tracer) release(s *Span) {
	*s = Span{Method: s.Method, Path: s.Path, Host: s.Host, Agent: s.Agent}
	t.free <- s
}

// Exported returns how many spans the receiver accepted and how many were dropped because the queue
// was full or the export failed.
func (t *Tracer) Exported() (exported, dropped uint64) {
	if t == nil {
		return 0, 0
	}
	return t.exported.Load(), t.dropped.Load()
}
