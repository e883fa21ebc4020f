package trace

import (
	"context"
	"errors"
	"os"
	"time"

	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"
	api "go.opentelemetry.io/otel/trace"
)

const (
	batchSize    = 512
	batchTime    = time.Second // maximum wait for a batch to fill
	flushTimeout = 2 * time.Second
	// warnInterval limits how often export errors are logged.
	warnInterval = time.Minute
)

// retry is the policy for resending a batch after a retryable error.
var retry = otlptracehttp.RetryConfig{
	Enabled: true, InitialInterval: time.Second, MaxInterval: 5 * time.Second, MaxElapsedTime: 15 * time.Second,
}

// Run exports spans until ctx is done, then flushes the queue for up to 2 s. An unresponsive
// receiver blocks nothing else; spans that it does not accept are counted as dropped.
func (t *Tracer) Run(ctx context.Context) {
	x := newExporter(t)
	sending, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(flushTimeout, cancel) })()
	for ctx.Err() == nil {
		x.gather(ctx)
		x.send(sending)
	}
	for len(t.full) > 0 {
		x.add(<-t.full)
	}
	x.send(sending)
	_ = t.exporter.Shutdown(sending) // nothing is left in it
}

// exporter converts records to SDK spans. Only Run uses it.
type exporter struct {
	*Tracer
	tracer      api.Tracer
	next        Context // IDs for the span being created
	batch       []sdk.ReadOnlySpan
	lastWarning time.Time
}

func newExporter(t *Tracer) *exporter {
	x := &exporter{Tracer: t}
	x.tracer = sdk.NewTracerProvider(
		sdk.WithSampler(sdk.AlwaysSample()), sdk.WithIDGenerator((*idGenerator)(x)), sdk.WithSpanProcessor((*batchProcessor)(x)), sdk.WithResource(t.resource()),
	).Tracer("github.com/holdfast/holdfast/internal/gateway")
	return x
}

func (t *Tracer) resource() *resource.Resource {
	host, _ := os.Hostname()
	r, err := resource.New(context.Background(), resource.WithAttributes(
		semconv.ServiceName("holdfast-gateway"), semconv.ServiceInstanceID(t.cfg.Instance), semconv.HostName(host),
	), resource.WithTelemetrySDK(), resource.WithFromEnv())
	if err != nil {
		t.cfg.Log.Warn("read OTEL_RESOURCE_ATTRIBUTES", "err", err) // r has all the rest
	}
	return r
}

// gather collects spans until the batch is full, batchTime has passed since its first span, or ctx
// is done.
func (x *exporter) gather(ctx context.Context) {
	var late <-chan time.Time
	for len(x.batch) < batchSize {
		select {
		case s := <-x.full:
			x.add(s)
			if late == nil {
				late = time.After(batchTime)
			}
		case <-late:
			return
		case <-ctx.Done():
			return
		}
	}
}

// send exports the batch.
func (x *exporter) send(ctx context.Context) {
	if len(x.batch) == 0 {
		return
	}
	err := x.exporter.ExportSpans(ctx, x.batch)
	n := uint64(len(x.batch))
	clear(x.batch)
	x.batch = x.batch[:0]
	if err == nil {
		x.exported.Add(n)
		return
	}
	x.dropped.Add(n)
	if now := time.Now(); !errors.Is(err, context.Canceled) && now.Sub(x.lastWarning) >= warnInterval {
		x.lastWarning = now
		x.cfg.Log.Warn("export traces", "endpoint", x.cfg.Endpoint, "err", err)
	}
}

// add adds the span of a record to the batch, and frees the record.
func (x *exporter) add(s *Span) {
	ctx := context.Background()
	if s.Parent != (SpanID{}) {
		ctx = api.ContextWithRemoteSpanContext(ctx, api.NewSpanContext(api.SpanContextConfig{
			TraceID: api.TraceID(s.Trace), SpanID: api.SpanID(s.Parent), TraceFlags: api.TraceFlags(s.Flags), Remote: true,
		}))
	}
	x.next = s.Context
	_, span := x.tracer.Start(ctx, method(s)+" "+s.Template, api.WithSpanKind(api.SpanKindServer), api.WithTimestamp(s.Start),
		api.WithAttributes(attributes(s)...))
	if s.Status >= 500 || s.Status == 0 {
		span.SetStatus(codes.Error, s.Error)
	}
	span.End(api.WithTimestamp(s.Start.Add(s.Took)))
	x.release(s)
}

// idGenerator returns the IDs that the data path chose.
type idGenerator exporter

// NewIDs implements sdk.IDGenerator.
func (g *idGenerator) NewIDs(context.Context) (api.TraceID, api.SpanID) {
	return api.TraceID(g.next.Trace), api.SpanID(g.next.Span)
}

// NewSpanID implements sdk.IDGenerator.
func (g *idGenerator) NewSpanID(context.Context, api.TraceID) api.SpanID {
	return api.SpanID(g.next.Span)
}

// batchProcessor adds finished spans to the batch.
type batchProcessor exporter

// OnStart implements sdk.SpanProcessor.
func (g *batchProcessor) OnStart(context.Context, sdk.ReadWriteSpan) {}

// OnEnd implements sdk.SpanProcessor.
func (g *batchProcessor) OnEnd(s sdk.ReadOnlySpan) { g.batch = append(g.batch, s) }

// Shutdown implements sdk.SpanProcessor.
func (g *batchProcessor) Shutdown(context.Context) error { return nil }

// ForceFlush implements sdk.SpanProcessor.
func (g *batchProcessor) ForceFlush(context.Context) error { return nil }

// methods are the HTTP methods that may appear in span names (RFC 9110, RFC 5789, QUERY).
var methods = map[string]bool{
	"GET": true, "HEAD": true, "POST": true, "PUT": true, "DELETE": true, "CONNECT": true, "OPTIONS": true, "TRACE": true, "PATCH": true,
	"QUERY": true,
}

// method returns the method for a span's name, or "HTTP" for an unknown one.
func method(s *Span) string {
	if methods[string(s.Method)] {
		return string(s.Method)
	}
	return "HTTP"
}
