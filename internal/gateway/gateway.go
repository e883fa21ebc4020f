// Package gateway is the cluster's ingress. It watches the store, maintains the routing table,
// listens on the node's HTTP(S) addresses and published ports, and confirms when a replica has
// drained.
//
//	store ──► follow ──► route.Build ──► upstream.Set ◄── pick, hold, done ── eventloop | nethttp
//	            │                            │                                    ▲
//	            ├──► ports: open, close ─────┼────────────────────────────────────┘
//	            └──► drains ◄─── in flight ──┘ ──► store
//
// May import package holdfast, ownership, store, packages in sys, its own subpackages and
// libraries.
package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/holdfast/holdfast/internal/gateway/access"
	"github.com/holdfast/holdfast/internal/gateway/eventloop"
	"github.com/holdfast/holdfast/internal/gateway/nethttp"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/gateway/trace"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/handover"
)

// State is the part of the store that the gateway uses.
type State interface {
	Snapshot() *store.Snapshot
	Wait(ctx context.Context, after int64) (*store.Snapshot, error)
	Update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error
	Campaign(ctx context.Context, office, holder string, ttl time.Duration) (*store.Leadership, error)
}

// Config configures a Gateway. State, NodeID and Log are required.
type Config struct {
	State  State
	NodeID string
	// Listen are the HTTP entrypoints. They are open while routes exist and no service publishes
	// the same port. Nil means ":80"; an empty, non-nil slice opens none.
	Listen []string
	TLS    TLS
	// Inherited is the state handed over by the previous gateway, or nil. The Gateway owns it, even
	// if New fails.
	Inherited *handover.State
	// Others, if not nil, calls send with other sockets of this process that are handed over with
	// the gateway's.
	Others func(send func(name string, files []int))
	// Engine selects the HTTP data path: "loops" (package eventloop, the default) or "std"
	// (net/http, to which the loops then delegate every HTTP connection).
	Engine string
	Loops  int // number of event loops; default one per CPU
	Limits upstream.Limits
	Hold   upstream.Options // HoldMax, HoldBytes, ClientConns
	UDP    eventloop.Flows
	// SessionStore is the HOST:PORT of this node's session store. OwnedSessions is the address on
	// which the gateway serves the session ownership API to replicas. Empty means none.
	SessionStore, OwnedSessions string
	// Proxies are trusted prefixes. TCP connections from them must start with a PROXY protocol
	// header, which carries the client's address.
	Proxies []netip.Prefix
	// Sites is the directory into which the agent unpacks static sites, by image digest.
	Sites string
	// Grace is how long requests and connections may continue after Run's context is done. The
	// default is 10 s.
	Grace time.Duration
	// OnDrain, if not nil, is called with a draining replica's in-flight count: once when the drain
	// starts, then on every decrease. It must not block.
	OnDrain func(replica string, inFlight int)
	// AccessLog, if not nil, receives one JSON line for every failed request and for a fraction
	// AccessSample (0 to 1) of all requests. If AccessSample is negative, only routes that enable
	// the access log are logged. A route's own setting takes precedence.
	AccessLog    io.Writer
	AccessSample float64
	// Tracer, if not nil, records request spans. Gateway.Run runs it.
	Tracer  *trace.Tracer
	Metrics prometheus.Registerer // nil: none
	Log     *slog.Logger
	Now     func() time.Time // time.Now
}

// Validate reports missing and invalid fields.
func (c Config) Validate() error {
	var errs []error
	if c.State == nil {
		errs = append(errs, errors.New("no State"))
	}
	if c.NodeID == "" {
		errs = append(errs, errors.New("no NodeID"))
	}
	if c.Log == nil {
		errs = append(errs, errors.New("no Log"))
	}
	if c.Engine != "" && c.Engine != "loops" && c.Engine != "std" {
		errs = append(errs, fmt.Errorf("unknown Engine %q: neither loops nor std", c.Engine))
	}
	return errors.Join(errs...)
}

// Gateway is one node's gateway. Safe for concurrent use.
type Gateway struct {
	cfg   Config
	set   *upstream.Set
	std   *nethttp.Server
	loops *eventloop.Server
	ports *ports
	drain *drainer
	tls   *httpsState // nil if HTTPS is off

	filters  filters
	sites    sites
	sessions sessions
	end      context.CancelCauseFunc // cancels Run; set before started is closed
	started  chan struct{}           // closed when the first table is served
	leaving  context.Context         // done when Run's context is done
	leave    context.CancelFunc
	ended    chan struct{} // closed when all listeners have stopped
	held     notifier      // notified when a request starts waiting for a replica
}

// New returns a gateway that is not running yet. Addresses are bound only when a route or published
// port needs them.
func New(cfg Config) (*Gateway, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("configure gateway: %w", err)
	}
	if cfg.Listen == nil {
		cfg.Listen = []string{":80"}
	}
	cfg.Grace = cmp.Or(cfg.Grace, 10*time.Second)
	cfg.Limits = cfg.Limits.WithDefaults()
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	cfg.Hold.Now = cfg.Now
	g := &Gateway{cfg: cfg, started: make(chan struct{}), ended: make(chan struct{})}
	g.leaving, g.leave = context.WithCancel(context.Background())
	cfg.Hold.OnHold = g.held.notify
	cfg.Hold.Proxies = cfg.Proxies
	cfg.Hold.OnTooMany = func(client netip.Addr) {
		cfg.Log.Warn("refused a connection: the client has reached its connection limit", "client", client)
	}
	g.set = upstream.New(cfg.Hold)
	g.filters.now, g.filters.log = cfg.Now, cfg.Log
	g.filters.service = func(key string) http.RoundTripper { return g.std.Service(key) }
	g.sites = newSites(cfg.Sites, cfg.Log)
	g.sessions = sessions{
		storeAt: cfg.SessionStore, state: cfg.State.Snapshot, replica: g.set.Replica, onTakeover: g.sever, replicas: g.set.Ready, now: cfg.Now, log: cfg.Log,
	}
	g.drain = newDrainer(cfg, g.set, g.sessions.unsaved)
	g.ports = newPorts(g)
	if err := g.serveHTTP(); err != nil {
		g.close()
		return nil, err
	}
	if cfg.Metrics != nil {
		if err := cfg.Metrics.Register(collector{g.set, g.loops, cfg.Tracer}); err != nil {
			g.close()
			return nil, fmt.Errorf("register metrics: %w", err)
		}
	}
	return g, nil
}

// serveHTTP creates the HTTP data paths and the entrypoints.
func (g *Gateway) serveHTTP() error {
	var log *access.Log
	if g.cfg.AccessLog != nil {
		log = access.New(g.cfg.AccessLog, g.cfg.AccessSample)
	}
	stdConfig := nethttp.Config{
		Set: g.set, Limits: g.cfg.Limits, Access: log, Tracer: g.cfg.Tracer,
		Affinity: g.sessions.of, Log: g.cfg.Log,
	}
	if len(g.cfg.TLS.Listen) > 0 {
		g.tls = &httpsState{}
		stdConfig.Secure = g.tls
	}
	g.std = nethttp.New(stdConfig)
	var err error
	g.loops, err = eventloop.New(eventloop.Config{
		Set: g.set, Limits: g.cfg.Limits, Flows: g.cfg.UDP, Loops: g.cfg.Loops, Std: g.std, Access: log, Tracer: g.cfg.Tracer, Log: g.cfg.Log,
		Inherited: g.cfg.Inherited, Proxies: g.cfg.Proxies, Affinity: g.sessions.of, DelegateAll: g.cfg.Engine == "std",
	})
	if err != nil {
		return fmt.Errorf("start event loops: %w", err)
	}
	if g.tls != nil {
		if err := g.openCertificates(); err != nil {
			return err
		}
	}
	return g.ports.addEntrypoints()
}

// close releases the resources that New allocated.
func (g *Gateway) close() {
	if g.loops != nil {
		g.loops.Close()
	}
	g.tls.close()
	g.cfg.Inherited.Abort()
}

// Started returns a channel that is closed once the gateway serves its first table. HandOver may be
// called after that.
func (g *Gateway) Started() <-chan struct{} { return g.started }

// Run serves until ctx is done, waits up to Grace for in-flight traffic, and returns nil. It
// returns an error if watching the store fails.
func (g *Gateway) Run(ctx context.Context) error {
	ctx, g.end = context.WithCancelCause(ctx)
	defer g.end(nil)
	context.AfterFunc(ctx, g.leave)
	defer g.export(ctx)()
	life, end := lifeOf(ctx)
	defer end(nil)
	snap := g.cfg.State.Snapshot()
	table := g.route(life, snap) // before the first request
	var loops sync.WaitGroup
	loops.Go(func() { g.drain.run(ctx) })
	loops.Go(func() { g.reportOccupancy(ctx) })
	loops.Go(func() { g.sessions.serve(ctx, g.cfg.OwnedSessions) })
	g.ports.start(ctx)
	loops.Go(func() {
		<-ctx.Done()
		g.ports.wait()
		end(nil) // held and handed-over work has finished too
	})
	err := g.follow(life, snap, table)
	g.end(err)
	g.ports.wait()
	close(g.ended)
	loops.Wait()
	g.loops.Close()
	g.tls.close()
	return err
}

// export starts exporting spans. Call the returned function after serving has stopped; it waits for
// the exporter to exit.
func (g *Gateway) export(ctx context.Context) (end func()) {
	if g.cfg.Tracer == nil {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var done sync.WaitGroup
	done.Go(func() { g.cfg.Tracer.Run(ctx) })
	return func() {
		cancel()
		done.Wait()
	}
}

// lifeOf returns a context that is canceled with ctx, except when the cause is a handover. It is
// for work that continues after one.
func lifeOf(ctx context.Context) (context.Context, context.CancelCauseFunc) {
	life, end := context.WithCancelCause(context.WithoutCancel(ctx))
	context.AfterFunc(ctx, func() {
		if cause := context.Cause(ctx); !errors.Is(cause, upstream.ErrHandedOver) {
			end(cause)
		}
	})
	return life, end
}

// sever aborts traffic to the previous owners of sessions that were taken over. Package nethttp is
// notified through each session instead.
func (g *Gateway) sever() { g.loops.Sever() }

// route builds the routing table for snap and applies it.
func (g *Gateway) route(ctx context.Context, snap *store.Snapshot) *route.Table {
	table := route.Build(snap, g.cfg.NodeID)
	g.filters.attach(table, snap)
	g.sites.attach(table)
	g.sessions.follow(ctx, snap)
	g.ports.prepare(table)
	g.tls.apply(snap)
	g.set.Apply(table)
	g.sessions.rescue(ctx)
	return table
}

// follow applies every new store snapshot until ctx is done. It starts from snap and its table.
func (g *Gateway) follow(ctx context.Context, snap *store.Snapshot, table *route.Table) error {
	var inheriting sync.WaitGroup
	defer inheriting.Wait()
	for first := true; ; first = false {
		g.drain.follow(ctx, table)
		g.ports.sync(table)
		g.sites.closeStopped(table)
		if first {
			close(g.started)
			inheriting.Go(func() { g.inherit(ctx) })
		}
		var err error
		if snap, err = g.next(ctx, snap.Revision); err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return fmt.Errorf("follow store: %w", err)
		}
		table = g.route(ctx, snap)
	}
}

// next waits for the next snapshot. While a port cannot be opened, it returns the current snapshot
// after portRetry so that the port is retried.
func (g *Gateway) next(ctx context.Context, after int64) (*store.Snapshot, error) {
	wait := ctx
	if g.ports.failing() {
		var cancel context.CancelFunc
		wait, cancel = context.WithTimeout(ctx, portRetry)
		defer cancel()
	}
	snap, err := g.cfg.State.Wait(wait, after)
	if err != nil && ctx.Err() == nil && wait.Err() != nil {
		return g.cfg.State.Snapshot(), nil
	}
	return snap, err
}

// Table returns the current routing table.
func (g *Gateway) Table() *route.Table { return g.set.View().Table }

// Ports returns the status of all published ports and of the entrypoints that could not be opened.
func (g *Gateway) Ports() []PortStatus { return g.ports.status() }
