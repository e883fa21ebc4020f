package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/internal/gateway"
	"github.com/holdfast/holdfast/internal/gateway/trace"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/internal/sys/handover"
	"github.com/holdfast/holdfast/internal/sys/logfile"
)

// The gateway is a process of its own: clients' connections, and the names of containers, must outlive the agent. It follows the store through a
// socket of the agent's; while no agent answers it goes on with what it last knew.

// RunGateway is the gateway's process: it serves until ctx ends or another one takes over, then lets what is in flight
// finish. It takes over from the one that is there.
func RunGateway(ctx context.Context, cfg Config) error {
	cfg = cfg.Defaults()
	home := ownHome
	id, err := nodeID(home.data)
	if err != nil {
		return err
	}
	state, err := store.Open(context.WithoutCancel(ctx), remote.Dial(remote.Unix(home.store())))
	if err != nil {
		return fmt.Errorf("follow the store: %w", err)
	}
	tls, err := cfg.gatewayTLS(home)
	if err != nil {
		return err
	}
	metrics := prometheus.NewRegistry()
	gwConfig := gateway.Config{
		State: state, NodeID: id, Listen: []string{cfg.HTTP}, TLS: tls, Metrics: metrics, Log: cfg.Log,
		Sites:        home.Sites(),
		SessionStore: Addr().String(), OwnedSessions: ownedAddr().String(),
		Proxies: cfg.Proxies,
		Limits:  upstream.Limits{HoldFor: cfg.HoldFor},
		Hold:    upstream.Options{ClientConns: cfg.ClientConns},
	}
	if cfg.HTTP == "off" {
		gwConfig.Listen = []string{}
	}
	gwConfig.AccessLog, gwConfig.AccessSample = logfile.Own(), -1
	if cfg.AccessLog {
		gwConfig.AccessSample = 1
	}
	if gwConfig.Tracer, err = cfg.tracer(id); err != nil {
		return err
	}
	gwConfig.Inherited, err = handover.Claim(home.handover())
	if err != nil {
		return fmt.Errorf("take over from the former gateway: %w", err)
	}
	names, err := startDNS(cfg, state, id, gwConfig.Inherited)
	if err != nil {
		gwConfig.Inherited.Refuse()
		return fmt.Errorf("start DNS: %w", err)
	}
	gwConfig.Others = names.sendSockets
	gw, err := gateway.New(gwConfig)
	if err != nil {
		return fmt.Errorf("start gateway: %w", errors.Join(err, names.close()))
	}
	return runGateway(ctx, home, cfg.Log, gw, names, adminHandler(gw, names, metrics))
}

// tracer returns what records the gateway's spans; nil when nothing does.
func (cfg Config) tracer(node string) (*trace.Tracer, error) {
	if cfg.OTLPEndpoint == "off" {
		return nil, nil
	}
	t, err := trace.New(trace.Config{Endpoint: cfg.OTLPEndpoint, Sample: cfg.TraceSample, Instance: node, Log: cfg.Log})
	if err != nil {
		return nil, fmt.Errorf("start tracing: %w", err)
	}
	return t, nil
}

// runGateway serves with gw until ctx ends or another gateway has taken over. From the moment that gw serves, it answers
// the agent, and its own successor, at the sockets of the one before.
func runGateway(ctx context.Context, home Home, log *slog.Logger, gw *gateway.Gateway, names *dnsServer, control http.Handler) error {
	ctx, ended := context.WithCancel(ctx)
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return names.run(gw.Leaving()) })
	group.Go(func() error {
		defer ended()
		return gw.Run(ctx)
	})
	group.Go(func() error {
		select {
		case <-gw.Began():
		case <-ctx.Done():
			return nil
		}
		socket, err := ListenInPlace(home.Socket())
		if err != nil {
			return fmt.Errorf("listen for the agent: %w", err)
		}
		group.Go(func() error { return ServeHTTP(ctx, socket, control) })
		return AwaitSuccessor(ctx, home.handover(), gw.HandOver, log)
	})
	return group.Wait()
}

// adminHandler answers the agent: the gateway's metrics, its ports, what resolves, and whether it is this build.
func adminHandler(gw *gateway.Gateway, names *dnsServer, metrics prometheus.Gatherer) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET "+namesPath, names)
	mux.Handle("GET /metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET "+LocalRootPath, serveLocalRoot(gw))
	mux.HandleFunc("GET "+loadPath, serveLoad(gw))
	mux.HandleFunc("GET "+takenPath, serveTaken(gw))
	mux.HandleFunc("POST "+takenPath, receiveTaken(gw))
	mux.HandleFunc("GET "+routeLoadsPath, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(gw.RouteLoads()) //nolint:errcheck // the reader is gone
	})
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "%s %d\n", Version, os.Getpid())
	})
	mux.HandleFunc("GET /ports", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(gatewayStatusOf(gw, names)) //nolint:errcheck // the reader is gone
	})
	return mux
}

// ServeHTTP serves on l until ctx ends.
func ServeHTTP(ctx context.Context, l net.Listener, h http.Handler) error {
	server := &http.Server{Handler: h, ReadHeaderTimeout: 10 * time.Second}
	stop := context.AfterFunc(ctx, func() { server.Close() })
	defer stop()
	if err := server.Serve(l); ctx.Err() == nil && !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve %s: %w", l.Addr(), err)
	}
	return nil
}

// UnixClient is an HTTP client of a unix socket.
func UnixClient(socket string) *http.Client {
	return &http.Client{Timeout: 5 * time.Second, Transport: UnixTransport(socket)}
}

func UnixTransport(socket string) *http.Transport {
	return &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", socket)
	}}
}
