// Package gateway is where clients come in: it follows the store, keeps the routing table, listens on the node's HTTP
// address and on published ports, and confirms when a replica is drained.
//
//	store ──► follow ──► route.Build ──► upstream.Set ◄── pick, hold, done ── loop (HTTP, TCP, UDP) | std (HTTP)
//	            │                            │                                    ▲
//	            ├──► ports: open, close ─────┼────────────────────────────────────┘
//	            └──► drains ◄── in flight fell ┘ ──► store
//
// May import holdfast (the root), pause, store, its own subpackages and libraries.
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

// State is what the gateway needs of the store.
type State interface {
	Snapshot() *store.Snapshot
	Wait(ctx context.Context, after int64) (*store.Snapshot, error)
	Update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error
	Campaign(ctx context.Context, office, holder string, ttl time.Duration) (*store.Leadership, error)
}

// Config of a Gateway. State, NodeID and Log must be set.
type Config struct {
	State  State
	NodeID string
	// Listen are the routes' addresses for HTTP, which are open while there are routes and no service publishes them; nil is
	// ":80". An empty, non-nil slice opens none.
	Listen []string
	TLS    TLS
	// Inherited is what a former gateway leaves to this one; nil: nothing. It is the Gateway's, also when New fails.
	Inherited *handover.Estate
	// Others calls send with sockets that are not the gateway's, but go to the next one's process with it; nil: none.
	Others func(send func(name string, files []int))
	// Engine is the data path of HTTP: "loops" (event loops of the gateway's own) or "std" (net/http); "" is the default.
	Engine string
	Loops  int // event loops; one per CPU
	Limits upstream.Limits
	Hold   upstream.Options // HoldMax, HoldBytes, ClientConns
	UDP    eventloop.Flows
	// SessionStore is where the session store answers on this node, HOST:PORT, and OwnedSessions where replicas ask about
	// the sessions that they own; "": there are none.
	SessionStore, OwnedSessions string
	// Proxies are the prefixes whose TCP connections must begin with a header of the PROXY protocol, which says whom they are of.
	Proxies []netip.Prefix
	// Sites is the folder that the agent unpacks static sites to, by the digests of their images.
	Sites string
	// Grace is how long requests and connections may go on after Run's context ended; 10 s.
	Grace time.Duration
	// OnDrain, when not nil, is called with a replica that is not routed to any more and what is still in flight to it:
	// once when that becomes true and then whenever it falls. It must not block.
	OnDrain func(replica string, inFlight int)
	// AccessLog, when not nil, gets one line of JSON for a share AccessSample (0 to 1) of all requests, and for all that
	// failed. Below 0 it gets those of routes that ask for it. A route's own rule goes first.
	AccessLog    io.Writer
	AccessSample float64
	// Tracer records spans of requests; nil: none. Run runs it.
	Tracer  *trace.Tracer
	Metrics prometheus.Registerer // nil: none
	Log     *slog.Logger
	Now     func() time.Time // time.Now
}

// Validate reports what is missing.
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
	tls   *secure // nil: no HTTPS

	filters  filters
	sites    sites
	sessions sessions
	end      context.CancelCauseFunc // of Run; set before began is closed
	began    chan struct{}           // closed when the first table is served
	leaving  context.Context         // ends with that of Run
	leave    context.CancelFunc
	ended    chan struct{} // closed when nothing is served any more
	held     bell          // something has begun to wait for a replica
}

// New returns a gateway that has not begun yet. It has no address before something needs one.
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
	g := &Gateway{cfg: cfg, began: make(chan struct{}), ended: make(chan struct{})}
	g.leaving, g.leave = context.WithCancel(context.Background())
	cfg.Hold.OnHold = g.held.poke
	cfg.Hold.Proxies = cfg.Proxies
	cfg.Hold.OnTooMany = func(client netip.Addr) {
		cfg.Log.Warn("refused a connection of a client that has as many as it may", "client", client)
	}
	g.set = upstream.New(cfg.Hold)
	g.filters.now, g.filters.log = cfg.Now, cfg.Log
	g.filters.service = func(key string) http.RoundTripper { return g.std.Service(key) }
	g.sites = newSites(cfg.Sites, cfg.Log)
	g.sessions = sessions{
		storeAt: cfg.SessionStore, state: cfg.State.Snapshot, standing: g.set.Replica, taken: g.sever, replicas: g.set.Ready, now: cfg.Now, log: cfg.Log,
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

// serveHTTP makes the data paths of HTTP, and the routes' addresses.
func (g *Gateway) serveHTTP() error {
	var log *access.Log
	if g.cfg.AccessLog != nil {
		log = access.New(g.cfg.AccessLog, g.cfg.AccessSample)
	}
	stdConfig := nethttp.Config{
		Set: g.set, Proxies: g.cfg.Proxies, Limits: g.cfg.Limits, Access: log, Tracer: g.cfg.Tracer,
		Affinity: g.sessions.of, Log: g.cfg.Log,
	}
	if len(g.cfg.TLS.Listen) > 0 {
		g.tls = &secure{}
		stdConfig.Secure = g.tls
	}
	g.std = nethttp.New(stdConfig)
	var err error
	g.loops, err = eventloop.New(eventloop.Config{
		Set: g.set, Limits: g.cfg.Limits, Flows: g.cfg.UDP, Loops: g.cfg.Loops, Std: g.std, Access: log, Tracer: g.cfg.Tracer, Log: g.cfg.Log,
		Inherited: g.cfg.Inherited, Proxies: g.cfg.Proxies, Affinity: g.sessions.of,
	})
	if err != nil {
		return fmt.Errorf("start event loops: %w", err)
	}
	if g.tls != nil {
		if err := g.openCertificates(); err != nil {
			return err
		}
	}
	return g.ports.addFronts()
}

// close frees what New made.
func (g *Gateway) close() {
	if g.loops != nil {
		g.loops.Close()
	}
	g.tls.close()
	g.cfg.Inherited.Refuse()
}

// Began is closed when the gateway serves its first table; from then on HandOver may be called.
func (g *Gateway) Began() <-chan struct{} { return g.began }

// Run serves until ctx ends, then lets what is in flight finish for up to Grace. It returns nil then, and an error when
// the store can no longer be followed.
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
	loops.Go(func() { g.sessions.serve(ctx, g.cfg.OwnedSessions) })
	g.ports.start(ctx)
	loops.Go(func() {
		<-ctx.Done()
		g.ports.wait()
		end(nil) // what was held and handed over is over too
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

// export exports spans until the function that it returns has returned: when nothing is served any more.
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

// lifeOf returns the context of what goes on after a hand-over; it ends with ctx otherwise.
func lifeOf(ctx context.Context) (context.Context, context.CancelCauseFunc) {
	life, end := context.WithCancelCause(context.WithoutCancel(ctx))
	context.AfterFunc(ctx, func() {
		if cause := context.Cause(ctx); !errors.Is(cause, upstream.ErrHandedOver) {
			end(cause)
		}
	})
	return life, end
}

// sever cuts off who waits at former owners of sessions. Package std is told by each session.
func (g *Gateway) sever() { g.loops.Sever() }

// route makes the routing table of snap the gateway's.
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

// follow makes every new state of the store the gateway's, from snap and its table on, until ctx ends.
func (g *Gateway) follow(ctx context.Context, snap *store.Snapshot, table *route.Table) error {
	var inheriting sync.WaitGroup
	defer inheriting.Wait()
	for first := true; ; first = false {
		g.drain.follow(ctx, table)
		g.ports.sync(table)
		g.sites.closeOthers(table)
		if first {
			close(g.began)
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

// next returns the next snapshot. While a port could not be opened it returns, every so often, the one there is.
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

// Table returns the routing table, for explanations.
func (g *Gateway) Table() *route.Table { return g.set.View().Table }

// Ports returns the published ports that the gateway has or wants, and how they are, and the routes' own addresses that it could
// not have.
func (g *Gateway) Ports() []PortStatus { return g.ports.status() }
