package nethttp

import (
	"net/http"
	"net/netip"
	"strconv"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/trace"
)

// Trace context header names (https://www.w3.org/TR/trace-context/).
const (
	traceparent = "Traceparent"
	tracestate  = "Tracestate"
)

// parentOf returns the traceparent header, or nil unless there is exactly one.
func parentOf(r *http.Request) []byte {
	if v := r.Header[traceparent]; len(v) == 1 {
		return []byte(v[0])
	}
	return nil
}

// traced is an exchange's trace state.
type traced struct {
	trace.Context
	state bool        // forward the client's tracestate
	span  *trace.Span // nil: not recorded
}

// trace joins x, whose request is r, to a trace if there is a tracer.
func (h handler) trace(x *exchange, r *http.Request) {
	if h.cfg.Tracer == nil {
		return
	}
	t := &x.traced
	if t.Context, t.state, t.span = h.cfg.Tracer.Begin(parentOf(r)); t.span == nil {
		return
	}
	s := t.span
	s.Note([]byte(r.Method), []byte(r.RequestURI), []byte(r.Host), []byte(r.UserAgent()))
	s.Client, _ = netip.ParseAddrPort(r.RemoteAddr)
	s.Scheme, s.Protocol, s.Start = x.request.Scheme(), protocol(r), x.start
	s.App, s.Service, s.Route, s.Template = x.route.Backend.App, x.route.Backend.Service, x.route.String(), x.route.Template()
}

// protocol returns r's HTTP version.
func protocol(r *http.Request) string {
	if r.ProtoMajor == 1 {
		return "1." + strconv.Itoa(r.ProtoMinor)
	}
	return strconv.Itoa(r.ProtoMajor)
}

// inject sets the trace headers of a request to a replica.
func (t *traced) inject(to http.Header) {
	if !t.Valid() {
		return
	}
	to[traceparent] = []string{string(t.Append(nil))}
	if !t.state {
		delete(to, tracestate)
	}
}

// endSpan ends x's span, if any, and queues it for export.
func (h handler) endSpan(x *exchange, rec *recorder, in int64, took time.Duration) {
	s := x.span
	if s == nil {
		return
	}
	s.Took, s.Status, s.In, s.Out, s.Tries = took, rec.status, in, rec.out, x.tries
	if x.last != nil {
		s.Release, s.Replica = x.last.Release, x.last.Replica.ID
	}
	if x.err != nil {
		s.Error = x.err.Error()
	}
	h.cfg.Tracer.End(s)
}

// traceID returns x's trace ID for the access log. Without a tracer, that is the ID that the client
// sent.
func (x *exchange) traceID(r *http.Request) string {
	if x.Valid() {
		return x.Trace.String()
	}
	return trace.IDOf(parentOf(r))
}
