package eventloop

import (
	"time"

	"github.com/holdfast/holdfast/internal/gateway/http1"
	"github.com/holdfast/holdfast/internal/gateway/trace"
)

// traced is the trace context sent to a replica. An invalid one is not sent.
type traced struct {
	trace.Context
	state bool // forward the client's tracestate
}

// trace joins x to a trace if there is a tracer. The request head is in req and data.
func (l *loop) trace(x *exchange, req *http1.Request, data []byte) traced {
	if l.srv.cfg.Tracer == nil {
		return traced{}
	}
	next, known, span := l.srv.cfg.Tracer.Begin(req.Traceparent)
	if span != nil {
		l.noteSpan(x, span, req, data)
	}
	return traced{next, known}
}

func (l *loop) noteSpan(x *exchange, s *trace.Span, req *http1.Request, data []byte) {
	var agent []byte
	for name, value := range req.Fields(data) {
		if http1.Folded(name, "user-agent") {
			agent = value
			break
		}
	}
	s.Note(req.Method, req.Target, req.Host, agent)
	s.Client, s.Scheme, s.Protocol, s.Start = x.from.Client, x.from.Scheme(), "1.1", time.Now()
	if x.front.stream != nil {
		s.Protocol = "2"
	}
	s.App, s.Service, s.Route, s.Template = x.route.Backend.App, x.route.Backend.Service, x.route.String(), x.route.Template()
	x.span = s
}

// endSpan ends x's span and queues it for export.
func (l *loop) endSpan(x *exchange, took time.Duration) {
	s := x.span
	x.span = nil
	s.Took, s.Status, s.In, s.Out, s.Tries = took, int(x.status), x.in, x.out, int(x.tries)
	if x.last != nil {
		s.Release, s.Replica = x.last.Release, x.last.Replica.ID
	}
	l.srv.cfg.Tracer.End(s)
}

// append appends t's header lines.
func (t traced) append(to []byte, req *http1.Request, data []byte) []byte {
	if !t.Valid() {
		return to
	}
	to = append(to, "traceparent: "...)
	to = append(t.Context.Append(to), crlf...)
	if t.state {
		to = req.AppendTracestate(to, data)
	}
	return to
}

// id returns the trace ID for the access log. Without a tracer, that is the ID that the client
// sent.
func (t traced) id(req *http1.Request) string {
	if t.Valid() {
		return t.Trace.String()
	}
	return trace.IDOf(req.Traceparent)
}
