// Package eventloop is the gateway's data path of HTTP/1.1 and HTTP/2, in clear text and over TLS, on event loops of its own:
// one per core, each with its own epoll, listening sockets, connections, buffers and pools of connections to replicas. In
// the steady state a request allocates nothing and shares nothing but the routing table and counters. What is rare
// (HTTP/1.0, Expect, CONNECT, targets that are not paths) is handed to package std, connection and all; of HTTP/2, whose
// streams are conns like any other, the stream alone.
//
//	accept ─► readHead ─► begin ─► dispatch ─┬─► pooled ───────────────► sendRequest ─► responseHead ─► responseBody ─► complete
//	             ▲          │                ├─► connecting ─► connected ──┘    │                │                        │
//	             │          └─► readBody ─►──┴─► hold ─► woken                  └──► backFailed ─┴─► dispatch, fail       │
//	             └────────────────────────────────────────────────────────────────────────────────────────────────────────┘
//
// May import only holdfast (the root), epoll, gateway/{access,affinity,filter,handover,http1,http2,message,proxyproto,route,
// static,std,trace,upstream}, the standard library and golang.org/x/sys.
package eventloop

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/access"
	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/nethttp"
	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/internal/gateway/trace"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/epoll"
	"github.com/holdfast/holdfast/internal/sys/handover"
)

// Config of a Server.
type Config struct {
	Set    *upstream.Set
	Limits upstream.Limits
	Flows  Flows
	Loops  int             // one per CPU
	Std    *nethttp.Server // serves what the loops do not
	Access *access.Log     // nil: none
	// Affinity is nethttp.Config's.
	Affinity func(app, service string) *affinity.Affinity
	// Tracer records spans; nil: what clients say of traces is passed on as it is.
	Tracer *trace.Tracer
	// Proxies are those whose connections say whom they speak for.
	Proxies proxyproto.Proxies
	// Inherited has listening sockets of a former gateway; nil: none.
	Inherited *handover.Estate
	Log       *slog.Logger
}

// Server serves HTTP on event loops. Safe for concurrent use.
type Server struct {
	cfg       Config
	clients   *upstream.Clients
	loops     []*loop
	end       context.CancelFunc
	running   sync.WaitGroup
	unwatch   func()
	heir      atomic.Pointer[func(Bequest)]
	adopted   atomic.Uint32
	listeners sync.Map // by name

	flows        atomic.Int64
	refusedFlows atomic.Uint64
}

// New returns a running Server. Close ends it. It may raise the process' GOMAXPROCS.
func New(cfg Config) (*Server, error) {
	cfg.Limits, cfg.Flows = cfg.Limits.WithDefaults(), cfg.Flows.withDefaults()
	if cfg.Loops == 0 {
		cfg.Loops = runtime.NumCPU()
	}
	spareProcessor(cfg.Loops)
	ctx, end := context.WithCancel(context.Background())
	s := &Server{cfg: cfg, clients: cfg.Set.Clients(), end: end}
	for range cfg.Loops {
		l, err := newLoop(s, rand.Uint64())
		if err != nil {
			for _, l := range s.loops {
				l.destroy()
			}
			end()
			return nil, fmt.Errorf("make event loop: %w", err)
		}
		s.loops = append(s.loops, l)
	}
	for _, l := range s.loops {
		s.running.Go(func() { l.run(ctx) })
	}
	s.unwatch = cfg.Set.Watch(func() {
		for _, l := range s.loops {
			l.post(l.sweep)
		}
	})
	return s, nil
}

// spareProcessor raises GOMAXPROCS above the number of loops. With a processor to spare, Go's scheduler leaves a loop that
// waits in epoll its own; without one it takes it away each time, which costs a busy gateway an eighth of its CPU time.
func spareProcessor(loops int) {
	if want := loops + 2; runtime.GOMAXPROCS(0) < want {
		runtime.GOMAXPROCS(want)
	}
}

// Close ends the loops. The Listeners must have ended before.
func (s *Server) Close() {
	s.unwatch()
	s.end()
	for _, l := range s.loops {
		l.post(l.closeIdle)
	}
	s.running.Wait()
}

// Listener is a listening address of a Server.
type Listener struct {
	srv      *Server
	name     string // network and address as asked for
	site     nethttp.Site
	addr     net.Addr
	fds      []int32
	backend  func() *upstream.Backend // nil: HTTP
	udp      bool
	heritage bool          // its sockets are of a former gateway
	served   chan struct{} // closed when Serve has begun, or Close was called
	unbound  chan struct{}
}

// Listen binds addr; network is tcp, tcp4, tcp6, udp4 or udp6. It fails when anything else listens there. A port of UDP must
// Relay.
func (s *Server) Listen(network, addr string, site nethttp.Site) (*Listener, error) {
	ln := &Listener{srv: s, name: network + " " + addr, site: site, udp: strings.HasPrefix(network, "udp"), served: make(chan struct{}), unbound: make(chan struct{})}
	var err error
	if ln.fds, ln.addr, err = inherited(s.cfg.Inherited.Take(ln.name)); err != nil {
		return nil, err
	}
	switch ln.heritage = ln.fds != nil; {
	case ln.heritage:
	case ln.udp:
		ln.fds, ln.addr, err = epoll.ListenDatagrams(network, addr, len(s.loops))
	default:
		ln.fds, ln.addr, err = epoll.ListenShared(network, addr, len(s.loops))
	}
	if err != nil {
		return nil, err
	}
	s.listeners.Store(ln.name, ln)
	return ln, nil
}

// Secure makes ln one of HTTPS. It must be called before Serve.
func (ln *Listener) Secure(config *tls.Config) {
	ln.site.TLS = config.Clone()
	ln.site.TLS.DynamicRecordSizingDisabled = true // small records save a first byte's time, and cost each later one's
}

// Addr returns what the listener is bound to.
func (ln *Listener) Addr() net.Addr { return ln.addr }

// Close unbinds a listener that is not served.
func (ln *Listener) Close() error {
	defer ln.forget()
	for _, fd := range ln.fds {
		unix.Close(int(fd))
	}
	return nil
}

func (ln *Listener) forget() {
	if ln.srv.listeners.CompareAndDelete(ln.name, ln) {
		close(ln.served)
	}
}

// site is a listener as one loop has it.
type site struct {
	nethttp.Site
	fd      int32
	name    string
	scheme  string
	handed  chan<- net.Conn          // connections for package std
	backend func() *upstream.Backend // of a TCP or UDP service
	flows   map[flowKey]*conn        // of UDP; nil: TCP
	seeks   map[flowKey]*seek        // flows that have no replica yet
	by      holdfast.SessionName     // datagrams, as they name sessions; the zero value: they have none
	socket  int                      // which of the listener's it has
	heard   bool                     // its socket is watched
	closing bool                     // no new requests
	heir    func(Bequest)            // takes the connections; nil: none
	conns   int
	done    func() // called once, when closing or left, and the last connection is gone
}

// Serve serves connections until ctx ends; then it takes no more, and gives those it has up to grace to finish what they
// are at.
func (ln *Listener) Serve(ctx context.Context, grace time.Duration) error {
	handed := newHanded(ln.addr)
	var all sync.WaitGroup
	var rest error
	rarer, endRarer := context.WithCancelCause(context.WithoutCancel(ctx))
	if !ln.udp {
		all.Go(func() { rest = ln.srv.cfg.Std.Serve(rarer, handed, ln.site, grace) })
	}
	var loops sync.WaitGroup
	sites := make([]*site, len(ln.fds))
	for i, fd := range ln.fds {
		l := ln.loop(i)
		loops.Add(1)
		sites[i] = &site{
			Site: ln.site, fd: fd, name: ln.name, scheme: ln.site.Scheme(), backend: ln.backend, socket: i, heard: true,
			handed: handed.conns, done: loops.Done,
		}
		if ln.udp {
			sites[i].flows, sites[i].seeks, sites[i].heard = map[flowKey]*conn{}, map[flowKey]*seek{}, !ln.heritage
		}
		l.post(func() { l.addSite(sites[i]) })
	}
	close(ln.served)
	<-ctx.Done()
	ln.srv.listeners.CompareAndDelete(ln.name, ln)
	endRarer(context.Cause(ctx))
	leave := (*loop).closeSite
	if ln.srv.heir.Load() != nil && ln.site.TLS == nil {
		leave = (*loop).bequeathSite
	}
	var bound sync.WaitGroup
	bound.Add(len(sites))
	ln.each(sites, func(l *loop, s *site) {
		leave(l, s)
		bound.Done()
	})
	bound.Wait()
	close(ln.unbound)
	limit := time.AfterFunc(upstream.Grace(ctx, grace), func() { ln.each(sites, (*loop).cutSite) })
	defer limit.Stop()
	loops.Wait()
	all.Wait()
	return rest
}

// Unbound is closed when Serve, whose context ended, has let go of the address.
func (ln *Listener) Unbound() <-chan struct{} { return ln.unbound }

// loop returns the loop that has the i-th socket.
func (ln *Listener) loop(i int) *loop { return ln.srv.loops[i%len(ln.srv.loops)] }

func (ln *Listener) each(sites []*site, f func(*loop, *site)) {
	for i, s := range sites {
		l := ln.loop(i)
		l.post(func() { f(l, s) })
	}
}

func (l *loop) addSite(s *site) {
	l.sites[s.fd] = s
	s.learn()
	if s.flows != nil && l.fromClients == nil {
		l.fromClients, l.toClients = epoll.NewBatch(), epoll.NewBatch()
	}
	if s.heard {
		l.watchSite(s)
		return
	}
	time.AfterFunc(hearWithin, func() { l.post(func() { l.hear(s) }) })
}

func (l *loop) watchSite(s *site) {
	if err := epoll.Add(l.epoll, s.fd, 0, unix.EPOLLIN); err != nil {
		l.srv.cfg.Log.Error("watch listening socket", "err", err)
		l.forgetSite(s)
		s.closing = true
		l.siteDone(s)
	}
}

// newcomerFor is how long a client that has connected to a site that closes may take for the request it came for.
const newcomerFor = time.Second

// closeSite takes what was accepted by the kernel already, unless an heir does, and no more. Idle connections are closed; who
// has only just connected may ask once.
func (l *loop) closeSite(s *site) {
	if l.sites[s.fd] != s {
		return
	}
	if l.srv.heir.Load() == nil && s.flows == nil {
		l.acceptAll(s.fd, s)
	}
	l.sendReplies() // while s' socket is there
	l.forgetSite(s)
	s.closing = true
	s.giveUpSeeks()
	if s.flows != nil {
		l.cutSite(s)
		return
	}
	l.eachOf(s, func(c *conn) {
		waits := (c.phase == readHead || c.phase == hello || c.phase == introduction) && len(c.in) == 0 && !c.blocked() && !epoll.HasMore(c.fd)
		switch {
		case c.mux != nil:
			l.drainMux(c.mux)
		case waits && c.spoken:
			l.closeFront(c)
		case waits:
			l.due(c, newcomerFor)
		}
	})
	l.siteDone(s)
}

// forgetSite watches s' socket no more. A close alone would leave it watched where an heir has it open.
func (l *loop) forgetSite(s *site) {
	_ = unix.EpollCtl(l.epoll, unix.EPOLL_CTL_DEL, int(s.fd), nil)
	unix.Close(int(s.fd))
	delete(l.sites, s.fd)
}

// cutSite closes all connections of s.
func (l *loop) cutSite(s *site) {
	l.eachOf(s, func(c *conn) {
		if c.flow != nil {
			l.endFlow(c)
		} else {
			l.abort(c)
		}
	})
	l.siteDone(s)
}

func (l *loop) eachOf(s *site, f func(*conn)) {
	for _, c := range l.conns {
		if c != nil && c.site == s {
			f(c)
		}
	}
}

func (l *loop) siteDone(s *site) {
	if (s.closing || s.heir != nil) && s.conns == 0 && s.done != nil {
		s.done()
		s.done = nil
	}
}

// acceptPause is how long nothing is accepted after files or memory ran out.
const acceptPause = 50 * time.Millisecond

// pauseAccept leaves new connections to the kernel's queue for a moment: the loop would only spin.
func (l *loop) pauseAccept(s *site) {
	l.srv.cfg.Log.Warn("out of files or memory: accepting no connections for a moment")
	_ = epoll.Mod(l.epoll, s.fd, 0, 0)
	time.AfterFunc(acceptPause, func() {
		l.post(func() {
			if l.sites[s.fd] == s {
				_ = epoll.Mod(l.epoll, s.fd, 0, unix.EPOLLIN)
			}
		})
	})
}

// welcomeAll takes what waits on s.
func (l *loop) welcomeAll(s *site) {
	if s.flows != nil {
		l.readDatagrams(s)
	} else {
		l.acceptAll(s.fd, s)
	}
}

// acceptAll takes the connections that wait on s.
func (l *loop) acceptAll(fd int32, s *site) {
	var from unix.RawSockaddrAny
	for range 64 { // the event comes again while there are more
		at, errno := epoll.Accept(fd, &from)
		switch errno {
		case 0:
		case unix.EMFILE, unix.ENFILE, unix.ENOBUFS, unix.ENOMEM:
			l.pauseAccept(s)
			return
		case unix.ECONNABORTED, unix.EINTR:
			continue
		default:
			return
		}
		client := epoll.AddrOf(&from)
		proxy := l.srv.cfg.Proxies.Has(client.Addr())
		if !proxy && !l.srv.clients.Enter(client.Addr()) {
			resetClose(at)
			continue
		}
		c := l.open(at, readEvents)
		if c == nil {
			if !proxy {
				l.srv.clients.Leave(client.Addr())
			}
			continue
		}
		c.front, c.site, c.client, c.counted = true, s, client, !proxy
		s.conns++
		if proxy {
			c.phase = introduction
			l.due(c, l.srv.cfg.Limits.Head)
			continue
		}
		l.welcome(c)
	}
}

// welcome begins with a connection whose client is known.
func (l *loop) welcome(c *conn) {
	switch {
	case c.site.backend != nil:
		l.beginBare(c)
		return
	case c.site.TLS != nil:
		c.phase = hello
	default:
		c.phase = readHead
	}
	l.due(c, l.srv.cfg.Limits.Head)
}
