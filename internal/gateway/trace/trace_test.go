package trace

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/hex"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strconv"
	"testing"
	"time"

	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	otlp "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"
)

// receiver is an OTLP/HTTP receiver. take returns the response status.
func receiver(t *testing.T, take func(*collector.ExportTraceServiceRequest) int) string {
	t.Helper()
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var body io.Reader = r.Body
		if r.Header.Get("Content-Encoding") == "gzip" {
			body, _ = gzip.NewReader(body)
		}
		data, err := io.ReadAll(body)
		var req collector.ExportTraceServiceRequest
		if err == nil {
			err = proto.Unmarshal(data, &req)
		}
		if err != nil || r.URL.Path != "/v1/traces" {
			t.Errorf("%s: %v", r.URL, err)
		}
		w.WriteHeader(take(&req))
	}))
	t.Cleanup(srv.Close)
	return srv.URL
}

func newTracer(t *testing.T, cfg Config) *Tracer {
	t.Helper()
	cfg.Log = slog.New(slog.DiscardHandler)
	tr, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return tr
}

func TestBegin(t *testing.T) {
	tr := newTracer(t, Config{Endpoint: "http://127.0.0.1:1", Queue: 2})
	next, known, span := tr.Begin([]byte(aHeader))
	if !known || span == nil || next.Trace.String() != aTrace || hex.EncodeToString(span.Parent[:]) != aSpan || next.Span == span.Parent || !next.Sampled() {
		t.Errorf("of a known trace: %+v, %v, %+v", next, known, span)
	}
	unsampled := aHeader[:len(aHeader)-1] + "0"
	if next, known, span := tr.Begin([]byte(unsampled)); !known || span != nil || next.Sampled() || next.Trace.String() != aTrace {
		t.Errorf("of a trace that nobody records: %+v, %v, %+v", next, known, span)
	}
	if next, known, span := tr.Begin(nil); known || span != nil || next.Sampled() || !next.Valid() {
		t.Errorf("of none: %+v, %v, %+v", next, known, span)
	}
	tr.cfg.Sample = 1
	next, known, again := tr.Begin([]byte("nonsense"))
	if known || again == nil || !next.Sampled() || again.Parent != (SpanID{}) || again == span {
		t.Errorf("of none, sampled: %+v, %v, %+v", next, known, again)
	}
	if _, _, third := tr.Begin(nil); third != nil {
		t.Error("there are more spans than the queue has")
	}
	if _, dropped := tr.Exported(); dropped != 1 {
		t.Errorf("%d dropped", dropped)
	}
	tr.Drop(again)
	tr.Drop(nil)
	if _, _, third := tr.Begin(nil); third == nil {
		t.Error("what was given up is not free")
	}
}

func TestSpansAreExported(t *testing.T) {
	var got []*otlp.ResourceSpans
	tr := newTracer(t, Config{Instance: "n1", Sample: 1, Endpoint: receiver(t, func(r *collector.ExportTraceServiceRequest) int {
		got = append(got, r.ResourceSpans...)
		return 200
	})})
	_, _, span := tr.Begin([]byte(aHeader))
	span.Note([]byte("GET"), []byte("/api/x?secret=1"), []byte("a.test:8080"), []byte("curl\xff"))
	span.Client, span.Scheme, span.Protocol = netip.MustParseAddrPort("192.0.2.1:4711"), "https", "2"
	span.App, span.Service, span.Route, span.Template, span.Replica, span.Release = "shop", "web", "a.test/api", "/api", "shop-web-1", 3
	span.Start, span.Took, span.Status, span.In, span.Out, span.Tries = time.Unix(100, 5), 20*time.Millisecond, 502, 1, 2, 3
	span.Error = "it broke"
	id := span.Context.Span
	tr.End(span)
	_, _, other := tr.Begin(nil)
	other.Note([]byte("BREW"), []byte("/"), nil, nil)
	other.Start, other.Status, other.Template = time.Unix(200, 0), 200, "/"
	tr.End(other)
	ctx, end := context.WithCancel(t.Context())
	end()
	tr.Run(ctx) // queued spans are exported on shutdown
	if len(got) != 1 || len(got[0].ScopeSpans) != 1 || len(got[0].ScopeSpans[0].Spans) != 2 {
		t.Fatalf("exported %v", got)
	}
	s := got[0].ScopeSpans[0].Spans[0]
	if s.Name != "GET /api" || s.Kind != otlp.Span_SPAN_KIND_SERVER || hex.EncodeToString(s.TraceId) != aTrace ||
		hex.EncodeToString(s.ParentSpanId) != aSpan || !bytes.Equal(s.SpanId, id[:]) ||
		s.StartTimeUnixNano != 100e9+5 || s.EndTimeUnixNano-s.StartTimeUnixNano != 20e6 || s.Status.Code != otlp.Status_STATUS_CODE_ERROR || s.Status.Message != "it broke" {
		t.Errorf("the span is %v", s)
	}
	want := []string{
		"client.address=192.0.2.1", "client.port=4711", "error.type=502", "holdfast.app=shop", "holdfast.release=3",
		"holdfast.replica=shop-web-1", "holdfast.route=a.test/api", "holdfast.service=web", "holdfast.tries=3",
		"http.request.body.size=1", "http.request.method=GET", "http.response.body.size=2", "http.response.status_code=502",
		"http.route=/api", "network.protocol.version=2", "server.address=a.test", "server.port=8080", "url.path=/api/x",
		"url.scheme=https", "user_agent.original=curl\ufffd",
	}
	if has := texts(s); !slices.Equal(has, want) {
		t.Errorf("its attributes are\n%q, want\n%q", has, want)
	}
	b := got[0].ScopeSpans[0].Spans[1]
	if b.Name != "HTTP /" || len(b.ParentSpanId) != 0 || b.Status.GetCode() != otlp.Status_STATUS_CODE_UNSET || !slices.Contains(texts(b), "http.request.method_original=BREW") {
		t.Errorf("the other span is %v", b)
	}
	if exported, dropped := tr.Exported(); exported != 2 || dropped != 0 || len(tr.free) != cap(tr.free) {
		t.Errorf("%d exported, %d dropped, %d free", exported, dropped, len(tr.free))
	}
}

func texts(s *otlp.Span) (all []string) {
	for _, a := range s.Attributes {
		value := a.Value.GetStringValue()
		if value == "" {
			value = strconv.FormatInt(a.Value.GetIntValue(), 10)
		}
		all = append(all, a.Key+"="+value)
	}
	slices.Sort(all)
	return all
}

func TestDroppedSpansAreCounted(t *testing.T) {
	tr := newTracer(t, Config{Sample: 1, Endpoint: receiver(t, func(*collector.ExportTraceServiceRequest) int { return 400 })})
	_, _, span := tr.Begin(nil)
	tr.End(span)
	ctx, end := context.WithCancel(t.Context())
	end()
	tr.Run(ctx)
	if exported, dropped := tr.Exported(); exported != 0 || dropped != 1 {
		t.Errorf("%d exported, %d dropped", exported, dropped)
	}
}

func TestEndpoints(t *testing.T) {
	for text, want := range map[string]string{
		"http://c:4318":       "http://c:4318/v1/traces",
		"https://c/":          "https://c/v1/traces",
		"http://c/otlp/spans": "http://c/otlp/spans",
		"c:4318":              "",
		"grpc://c:4317":       "",
		"":                    "",
	} {
		if got, err := endpointOf(text); got != want || (err != nil) != (want == "") {
			t.Errorf("%s: %s, %v", text, got, err)
		}
	}
}
