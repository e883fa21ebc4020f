package gateway

import (
	"encoding/hex"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	received "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	otlp "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"github.com/holdfast/holdfast/internal/gateway/trace"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// spans is an OTLP/HTTP receiver.
type spans struct {
	mu  sync.Mutex
	got []*otlp.Span
	url string
}

func receiveSpans(t *testing.T) *spans {
	t.Helper()
	s := &spans{}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		data, _ := io.ReadAll(r.Body)
		var req received.ExportTraceServiceRequest
		if err := proto.Unmarshal(data, &req); err != nil {
			t.Error(err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, rs := range req.ResourceSpans {
			for _, ss := range rs.ScopeSpans {
				s.got = append(s.got, ss.Spans...)
			}
		}
	}))
	t.Cleanup(srv.Close)
	s.url = srv.URL
	return s
}

func (s *spans) of(traceID string) *otlp.Span {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, span := range s.got {
		if hex.EncodeToString(span.TraceId) == traceID {
			return span
		}
	}
	return nil
}

func tracer(t *testing.T, url string, sample float64) *trace.Tracer {
	t.Helper()
	tr, err := trace.New(trace.Config{Endpoint: url, Sample: sample, Instance: "n1", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	return tr
}

// echoTrace responds with the trace headers that the replica received.
func echoTrace(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/fail" {
		w.WriteHeader(500)
	}
	io.WriteString(w, strings.Join(r.Header["Traceparent"], "|")+" "+strings.Join(r.Header["Tracestate"], "|"))
}

const (
	aTrace  = "4bf92f3577b34da6a3ce929d0e0e4736"
	aParent = "00f067aa0ba902b7"
)

// askTraced requests path with header and returns the trace ID, parent ID, flags and state that the
// replica saw.
func (r *rig) askTraced(path string, header http.Header) (id, parent, flags, state string) {
	r.t.Helper()
	req, err := http.NewRequest(http.MethodGet, "http://"+r.addr+path, nil)
	if err != nil {
		r.t.Fatal(err)
	}
	req.Header = header
	resp, err := r.client().Do(req)
	lastErr, state, _ := strings.Cut(read(r.t, resp, err), " ")
	parts := strings.Split(lastErr, "-")
	if len(parts) != 4 || parts[0] != "00" || len(parts[1]) != 32 || len(parts[2]) != 16 {
		r.t.Fatalf("the replica is told of trace %q", lastErr)
	}
	return parts[1], parts[2], parts[3], state
}

func TestTraceContextIsPassedOn(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		out := receiveSpans(t)
		r, port := newRig(t, func(c *Config) { engine(c); c.Tracer = tracer(t, out.url, 0) }), testenv.Port(t)
		r.deploy(1, holdfast.Spec{Routes: []holdfast.Route{{Port: port}, {PathPrefix: "/filtered", Port: port, RequestHeaders: &holdfast.HeaderEdits{Remove: []string{"X-A"}}}}})
		rep := r.serve(1, port, http.HandlerFunc(echoTrace))
		for _, path := range []string{"/", "/filtered"} {
			id, parent, flags, state := r.askTraced(path, http.Header{
				"Traceparent": {"00-" + aTrace + "-" + aParent + "-01"}, "Tracestate": {"a=1", "b=2"},
			})
			if id != aTrace || parent == aParent || flags != "01" || state != "a=1|b=2" {
				t.Errorf("%s: passed on %s, %s, %s, %q", path, id, parent, flags, state)
			}
			id, _, flags, state = r.askTraced(path, http.Header{"Traceparent": {"00-" + aTrace + "-" + aParent + "-00"}, "Tracestate": {"a=1"}})
			if id != aTrace || flags != "00" || state != "a=1" {
				t.Errorf("%s, not sampled: passed on %s, %s, %q", path, id, flags, state)
			}
			for what, h := range map[string]http.Header{
				"none":      {},
				"malformed": {"Traceparent": {"00-x"}, "Tracestate": {"a=1"}},
				"two":       {"Traceparent": {"00-" + aTrace + "-" + aParent + "-01", "00-" + aTrace + "-" + aParent + "-00"}, "Tracestate": {"a=1"}},
			} {
				if id, _, flags, state := r.askTraced(path, h); id == aTrace || flags != "02" || state != "" {
					t.Errorf("%s, %s: made %s, %s, %q", path, what, id, flags, state)
				}
			}
		}
		id, parent, _, _ := r.askTraced("/fail", http.Header{"Traceparent": {"00-" + strings.Repeat("7", 32) + "-" + aParent + "-01"}})
		r.eventually("exported", func() bool { return out.of(id) != nil && out.of(aTrace) != nil })
		s := out.of(id)
		if hex.EncodeToString(s.SpanId) != parent || hex.EncodeToString(s.ParentSpanId) != aParent || s.Name != "GET /" || s.Status.GetCode() != otlp.Status_STATUS_CODE_ERROR {
			t.Errorf("the span is %v", s)
		}
		seen := map[string]string{}
		for _, a := range s.Attributes {
			seen[a.Key] = a.Value.String()
		}
		for key, want := range map[string]string{
			"holdfast.replica": rep.id, "holdfast.service": "web", "http.response.status_code": "500", "url.path": "/fail", "client.address": "127.0.0.1",
		} {
			if !strings.Contains(seen[key], want) {
				t.Errorf("%s is %s, want %s", key, seen[key], want)
			}
		}
	})
}

func TestNewTracesAreSampled(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		out := receiveSpans(t)
		r, port := newRig(t, func(c *Config) { engine(c); c.Tracer = tracer(t, out.url, 1) }), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		r.serve(1, port, http.HandlerFunc(echoTrace))
		id, _, flags, _ := r.askTraced("/", http.Header{})
		if flags != "03" {
			t.Errorf("flags are %s", flags)
		}
		r.end() // queued spans are exported on shutdown
		r.end = func() {}
		if s := out.of(id); s == nil || len(s.ParentSpanId) != 0 {
			t.Errorf("the span is %v", s)
		}
	})
}

func TestTraceHeadersPassWithoutTracer(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		r.serve(1, port, http.HandlerFunc(echoTrace))
		id, parent, flags, state := r.askTraced("/", http.Header{"Traceparent": {"00-" + aTrace + "-" + aParent + "-01"}, "Tracestate": {"a=1"}})
		if id != aTrace || parent != aParent || flags != "01" || state != "a=1" {
			t.Errorf("passed on %s, %s, %s, %q", id, parent, flags, state)
		}
	})
}

// An unsampled request allocates nothing on the event loops.
func TestTracingDoesNotAllocatePerRequest(t *testing.T) {
	r, port := newRig(t, func(c *Config) {
		c.Engine, c.Loops = "loops", 1
		c.Tracer = tracer(t, "http://127.0.0.1:1", 0)
	}), testenv.Port(t)
	r.deploy(1, httpSpec(port))
	if got := r.allocations(port, "GET /a/b?c HTTP/1.1\r\nHost: a.test\r\ntraceparent: 00-"+aTrace+"-"+aParent+"-00\r\nTracestate: a=1\r\n\r\n"); got > 0.2 {
		t.Errorf("%.2f allocations per request", got)
	}
}
