package bench

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/load"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

const (
	requestTimeout = 10 * time.Second
	responseWait   = 30 * time.Second // for a ready replica's first good response
	// maxReconnects ends a load test early. Each connection is an entry in the audit log, which holds a limited number.
	maxReconnects = 100
)

// connect returns a client of the first replica, and a context that ends after d or maxReconnects. The client connects
// through the API, so the copy needs no published port.
func (r *run) connect(ctx context.Context, d time.Duration) (_ context.Context, _ *http.Client, stop func()) {
	ctx, cancel := context.WithTimeout(ctx, d)
	replica := r.replicas[0]
	var dials atomic.Int64
	client := &http.Client{
		Timeout:       requestTimeout,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{
			MaxConnsPerHost: r.Connections, MaxIdleConnsPerHost: r.Connections,
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				if dials.Add(1) >= int64(r.Connections+maxReconnects) {
					cancel()
				}
				return r.client.Forward(ctx, replica, r.Port)
			},
		},
	}
	return ctx, client, func() { cancel(); client.CloseIdleConnections() }
}

func (r *run) url() string { return "http://" + r.host + r.Path }

// speaksHTTP reports whether a request gets an HTTP response, with any status.
func (r *run) speaksHTTP(ctx context.Context) bool {
	ctx, client, stop := r.connect(ctx, requestTimeout)
	defer stop()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, r.url(), nil)
	if err != nil {
		return false
	}
	resp, err := client.Do(req)
	return err == nil && resp.Body.Close() == nil
}

// awaitResponse waits for status 200 or, if the service is not HTTP, for a connection.
func (r *run) awaitResponse(ctx context.Context) error {
	limit, client, stop := r.connect(ctx, responseWait)
	defer stop()
	try := load.Get(client, r.url(), nil)
	if r.Path == "" {
		try = r.dial
	}
	for {
		err := try(ctx)
		if err == nil {
			return nil
		}
		if pause.For(limit, responseWait/maxReconnects) != nil {
			return fmt.Errorf("request :%d%s: %w; choose another with --port or --path", r.Port, r.Path, err)
		}
	}
}

func (r *run) dial(ctx context.Context) error {
	conn, err := r.client.Forward(ctx, r.replicas[0], r.Port)
	if err != nil {
		return err
	}
	return conn.Close()
}

// load measures throughput at saturation, and then latency at a rate that is the same for both variants.
func (r *run) load(ctx context.Context) error {
	limit, client, stop := r.connect(ctx, r.Duration.Std())
	begin := time.Now()
	full := load.Saturate(limit, r.Connections, load.Get(client, r.url(), nil))
	r.record(throughput, float64(full.Sent-full.Failed)/time.Since(begin).Seconds())
	stop()

	limit, client, stop = r.connect(ctx, r.Duration.Std())
	defer stop()
	steady := load.Run(limit, float64(r.Rate), load.Get(client, r.url(), nil))
	if len(steady.Latencies) == 0 {
		return fmt.Errorf("no request succeeded: %s", steady)
	}
	r.record(latencyP50, steady.Quantile(0.5).Seconds())
	r.record(latencyP99, steady.Quantile(0.99).Seconds())
	r.record(failedRequests, float64(full.Failed+steady.Failed))
	return ctx.Err()
}
