package gatewayproc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/gateway"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Client is the agent's client of the gateway's admin socket.
type Client struct {
	socket string
	http   *http.Client
	log    *slog.Logger
}

// Client returns a client of this node's gateway, which need not be running.
func (cfg Config) Client() *Client {
	socket := cfg.Home().Socket()
	return &Client{socket: socket, http: subprocess.UnixClient(socket), log: cfg.Log}
}

// streaming returns an HTTP client without a timeout, for requests that last as long as the
// gateway.
func (c *Client) streaming() *http.Client {
	return &http.Client{Transport: subprocess.UnixTransport(c.socket)}
}

// Ports returns the status of the gateway's listeners.
func (c *Client) Ports(ctx context.Context) ([]gateway.PortStatus, error) {
	status, err := getPorts(ctx, c.http)
	return status.Ports, err
}

// WatchLoad calls yield with each load report of the gateway, until yield returns false, the
// gateway stops or ctx is done.
func (c *Client) WatchLoad(ctx context.Context, yield func([]holdfast.Load) bool) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://gateway"+loadPath, nil)
	if err != nil {
		return fmt.Errorf("watch load: %w", err)
	}
	resp, err := c.streaming().Do(req)
	if err != nil {
		return fmt.Errorf("watch load: %w", err)
	}
	defer resp.Body.Close()
	for in := json.NewDecoder(resp.Body); ; {
		var measured []holdfast.Load
		if err := in.Decode(&measured); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("watch load: %w", err)
		}
		if !yield(measured) {
			return nil
		}
	}
}

// dnsTimeout bounds how long a replica's start waits for a gateway that does not run.
const dnsTimeout = 10 * time.Second

// AwaitNames waits until the gateway's DNS server serves the state at revision, so that a new
// container can resolve the others. It gives up after dnsTimeout, and returns an error only if ctx
// is done.
func (c *Client) AwaitNames(ctx context.Context, revision int64) error {
	waiting, cancel := context.WithTimeout(ctx, dnsTimeout)
	defer cancel()
	url := fmt.Sprintf("http://gateway%s?revision=%d", namesPath, revision)
	for delay := time.Millisecond; ; delay = min(2*delay, 100*time.Millisecond) {
		err := getNames(waiting, c.http, url)
		if err == nil {
			return nil
		}
		if pause.For(waiting, delay) == nil {
			continue
		}
		if ctx.Err() == nil {
			c.log.Warn("starting a replica although DNS names may not resolve yet", "err", err)
		}
		return context.Cause(ctx)
	}
}

func getNames(ctx context.Context, gateway *http.Client, url string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return fmt.Errorf("create request: %w", err)
	}
	resp, err := gateway.Do(req)
	if err != nil {
		return fmt.Errorf("query gateway: %w", err)
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("query gateway: %s", resp.Status)
	}
	return nil
}

// routeLoadsPath is where the gateway serves its per-route counters.
const routeLoadsPath = "/routes"

// RouteLoads returns the gateway's per-route counters, labelled with node.
func (c *Client) RouteLoads(ctx context.Context, node string) ([]api.RouteUsage, error) {
	loads, err := getRouteLoads(ctx, c.http)
	if err != nil {
		return nil, err
	}
	var out []api.RouteUsage
	for _, l := range loads {
		out = append(out, api.RouteUsage{Node: node, RouteLoad: l})
	}
	return out, nil
}

func getRouteLoads(ctx context.Context, gateway *http.Client) ([]holdfast.RouteLoad, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://gateway"+routeLoadsPath, nil)
	if err != nil {
		return nil, fmt.Errorf("query gateway routes: %w", err)
	}
	resp, err := gateway.Do(req)
	if err != nil {
		return nil, fmt.Errorf("%w: query gateway routes: %w", holdfast.ErrUnavailable, err)
	}
	defer resp.Body.Close()
	var loads []holdfast.RouteLoad
	if err := json.NewDecoder(resp.Body).Decode(&loads); err != nil {
		return nil, fmt.Errorf("query gateway routes: %w", err)
	}
	return loads, nil
}

// MetricsHandler serves the agent's metrics followed by the gateway's, in the Prometheus text
// format.
func (c *Client) MetricsHandler(own prometheus.Gatherer) http.Handler {
	mine := promhttp.HandlerFor(own, promhttp.HandlerOpts{DisableCompression: true})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r = r.Clone(r.Context())
		r.Header.Set("Accept", "text/plain")
		mine.ServeHTTP(w, r)
		req, err := http.NewRequestWithContext(r.Context(), http.MethodGet, "http://gateway/metrics", nil)
		if err != nil {
			return
		}
		req.Header.Set("Accept", "text/plain")
		resp, err := c.http.Do(req)
		if err != nil {
			return // the gateway is not running
		}
		defer resp.Body.Close()
		io.Copy(w, resp.Body) //nolint:errcheck // the client is gone
	})
}
