// Package gatewayproc runs the gateway as a process of its own, so that client connections and
// container DNS outlive the agent. It holds both sides: the process (Run), and the agent's Client,
// Monitor and RateSharer.
//
// The gateway follows the cluster state through a socket of the agent. While no agent runs, it
// serves from the last state that it saw.
package gatewayproc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/internal/agent/datadir"
	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/gateway"
	"github.com/holdfast/holdfast/internal/gateway/trace"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/session/sessionproc"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/internal/sys/handover"
	"github.com/holdfast/holdfast/internal/sys/logfile"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures the gateway's process. The fields mean the same as in daemon.Config, and have
// no defaults here.
type Config struct {
	// InPod means that the gateway is a container of a member's pod on Kubernetes. It then has the member's user and paths, serves
	// the apps' pods on all its addresses, and has no DNS server.
	InPod              bool
	DataDir, RunDir    string // the agent's
	CgroupParent       string
	Version            string // of this build
	HTTP, HTTPS, HTTP3 string
	ACME               ACME
	Resolvers          []netip.AddrPort
	Proxies            []netip.Prefix
	AccessLog          bool
	OTLPEndpoint       string
	TraceSample        float64
	HoldFor            time.Duration
	ClientConns        int
	Log                *slog.Logger
}

func (cfg Config) dir(name string) string { return filepath.Join(cfg.DataDir, name) }

func (cfg Config) logFile() string { return filepath.Join(cfg.DataDir, "gateway.log") }

// Child describes how the agent starts and replaces the gateway's process.
func (cfg Config) Child() subprocess.Child {
	return subprocess.Child{
		Name: "gateway", Client: subprocess.UnixClient(cfg.Home().Socket()), LogFile: cfg.logFile(), Args: cfg.args(), Log: cfg.Log,
		Version: cfg.Version, CgroupParent: cfg.CgroupParent, HandoverSocket: cfg.Home().handover(), StartCmd: cfg.startGateway,
	}
}

func (cfg Config) args() []string {
	home := cfg.Home() // the gateway uses ownHome; these flags only identify it in a process list
	args := []string{
		"gateway", "--data", home.data, "--run", home.run, "--http", cfg.HTTP, "--hold", cfg.HoldFor.String(),
		"--client-connections", strconv.Itoa(cfg.ClientConns),
	}
	args = append(args, cfg.tlsArgs()...)
	if cfg.OTLPEndpoint != "off" {
		args = append(args, "--trace-sample", strconv.FormatFloat(cfg.TraceSample, 'g', -1, 64))
	}
	args = append(args, "--otlp-endpoint", cfg.OTLPEndpoint) // pass "off" too, to override the environment
	if cfg.AccessLog {
		args = append(args, "--access-log")
	}
	for _, prefix := range cfg.Proxies {
		args = append(args, "--proxy-protocol", prefix.String())
	}
	for _, resolver := range cfg.Resolvers {
		args = append(args, "--dns", resolver.String())
	}
	return args
}

// Run is the gateway's process. It takes over from the running gateway, if any. It serves until ctx
// is done or a successor takes over, and then drains.
func Run(ctx context.Context, cfg Config) error {
	home, owned := ownHome, netip.AddrPortFrom(network.Gateway, holdfast.OwnedPort).String()
	if cfg.InPod {
		home, owned = cfg.Home(), fmt.Sprint(":", holdfast.OwnedPort)
	}
	id, err := datadir.NodeID(home.data)
	if err != nil {
		return err
	}
	state, err := store.Open(context.WithoutCancel(ctx), remote.Dial(remote.Unix(home.StoreSocket())))
	if err != nil {
		return holdfast.Errorf(holdfast.ErrUnavailable, "follow the store: %v", err)
	}
	tls, err := cfg.gatewayTLS(home)
	if err != nil {
		return err
	}
	metrics := prometheus.NewRegistry()
	gwConfig := gateway.Config{
		State: state, NodeID: id, Listen: []string{cfg.HTTP}, TLS: tls, Metrics: metrics, Log: cfg.Log,
		Sites:        home.Sites(),
		SessionStore: sessionproc.Config{InPod: cfg.InPod}.Local(), OwnedSessions: owned,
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
		return fmt.Errorf("take over from the previous gateway: %w", err)
	}
	names, err := startDNS(cfg, state, id, gwConfig.Inherited)
	if err != nil {
		gwConfig.Inherited.Abort()
		return fmt.Errorf("start DNS: %w", err)
	}
	gwConfig.Others = names.sendSockets
	gw, err := gateway.New(gwConfig)
	if err != nil {
		return fmt.Errorf("start gateway: %w", errors.Join(err, names.close()))
	}
	return runGateway(ctx, home, cfg.Log, gw, names, adminHandler(gw, names, metrics, cfg.Version))
}

// tracer returns the tracer for the gateway's spans, or nil if tracing is off.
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

// runGateway runs gw until ctx is done or a successor has taken over. Once gw serves, it replaces
// its predecessor's admin and handover sockets.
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
		case <-gw.Started():
		case <-ctx.Done():
			return nil
		}
		socket, err := subprocess.ListenInPlace(home.Socket())
		if err != nil {
			return fmt.Errorf("listen for the agent: %w", err)
		}
		group.Go(func() error { return subprocess.ServeHTTP(ctx, socket, control) })
		return subprocess.AwaitSuccessor(ctx, home.handover(), gw.HandOver, log)
	})
	return group.Wait()
}

// adminHandler serves the gateway's admin socket, which the agent uses.
func adminHandler(gw *gateway.Gateway, names *dnsServer, metrics prometheus.Gatherer, version string) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET "+namesPath, names)
	mux.Handle("GET /metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET "+localRootPath, serveLocalRoot(gw))
	mux.HandleFunc("GET "+loadPath, serveLoad(gw))
	mux.HandleFunc("GET "+ratePath, serveRateUsage(gw))
	mux.HandleFunc("POST "+ratePath, receiveRateUsage(gw))
	mux.HandleFunc("GET "+routeLoadsPath, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(gw.RouteLoads()) //nolint:errcheck // the client is gone
	})
	mux.HandleFunc("GET "+certificatesPath, func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(gw.Certificates()) //nolint:errcheck // the client is gone
	})
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "%s %d\n", version, os.Getpid())
	})
	mux.HandleFunc("GET /ports", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(gatewayStatusOf(gw, names)) //nolint:errcheck // the client is gone
	})
	return mux
}

// loadPath is where the gateway streams the load of its services, as lines of JSON.
const loadPath = "/load"

func serveLoad(gw *gateway.Gateway) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/x-ndjson")
		out, flush := json.NewEncoder(w), http.NewResponseController(w)
		gw.WatchLoad(r.Context(), func(loads []holdfast.Load) bool {
			return out.Encode(loads) == nil && flush.Flush() == nil
		})
	}
}
