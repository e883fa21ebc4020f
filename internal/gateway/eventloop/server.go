// Package eventloop is the gateway's fast data path: HTTP/1.1 and HTTP/2, in cleartext and over
// TLS, and TCP and UDP relays. It runs one event loop per core, each with its own epoll instance,
// listening sockets, connections, buffers and replica connection pools. In the steady state a
// request allocates nothing and shares only the routing table and counters.
//
// Rare requests (HTTP/1.0, Expect, CONNECT, targets that are not paths) are delegated to package
// nethttp with their connection. For HTTP/2, whose streams are conns like any other, only the
// stream is delegated. In names, "front" is the client side and "back" is the replica side.
//
//	accept ─► readHead ─► begin ─► dispatch ─┬─► pooled ───────────────► sendRequest ─► responseHead ─► responseBody ─► complete
//	             ▲          │                ├─► connecting ─► connected ──┘    │                │                        │
//	             │          └─► readBody ─►──┴─► hold ─► woken                  └──► backFailed ─┴─► dispatch, fail       │
//	             └────────────────────────────────────────────────────────────────────────────────────────────────────────┘
//
// May import only package holdfast, sys/{epoll,handover}, gateway/{access,affinity,filter,
// http1,http2,message,nethttp,proxyproto,route,static,trace,upstream}, the standard library and
// golang.org/x/sys.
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

	"github.com/holdfast/holdfast/internal/gateway/access"
	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/nethttp"
	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/internal/gateway/trace"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/epoll"
	"github.com/holdfast/holdfast/internal/sys/handover"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures a Server.
type Config struct {
	Set    *upstream.Set
	Limits upstream.Limits
	Flows  Flows
	Loops  int             // default one per CPU
	Std    *nethttp.Server // serves the requests that the loops do not support
	Access *access.Log     // nil: none
	// DelegateAll passes every HTTP connection to Std at its first request.
	DelegateAll bool
	// Affinity is the same as in nethttp.Config.
	Affinity func(app, service string) *affinity.Affinity
	// Tracer records spans. If nil, trace headers are forwarded unchanged.
	Tracer *trace.Tracer
	// Proxies are the trusted proxies, whose connections start with a PROXY protocol header.
	Proxies proxyproto.Proxies
	// Inherited holds the previous gateway's listening sockets, or is nil.
	Inherited *handover.State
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
	successor atomic.Pointer[func(ConnState)]
	adopted   atomic.Uint32
	listeners sync.Map // by name

	flows        atomic.Int64
	refusedFlows atomic.Uint64
}

// New returns a running Server; Close stops it. New may raise GOMAXPROCS.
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
			return nil, fmt.Errorf("create event loop: %w", err)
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

// spareProcessor raises GOMAXPROCS above the number of loops. With an idle P available, the Go
// scheduler lets a loop keep its P while it blocks in epoll. Otherwise it retakes the P on every
// wait, which costs a busy gateway an eighth of its CPU time.
func spareProcessor(loops int) {
	if want := loops + 2; runtime.GOMAXPROCS(0) < want {
		runtime.GOMAXPROCS(want)
	}
}

// Close stops the loops. All Listeners must have stopped first.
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
	srv       *Server
	name      string // network and address as passed to Listen
	site      nethttp.Site
	addr      net.Addr
	fds       []int32
	backend   func() *upstream.Backend // nil for HTTP
	udp       bool
	inherited bool          // its sockets came from the previous gateway
	served    chan struct{} // closed when Serve has started or Close was called
	unbound   chan struct{}
}

// Listen binds addr. network is tcp, tcp4, tcp6, udp4 or udp6. It fails if the address is in use.
// The caller must call Relay on a UDP listener.
func (s *Server) Listen(network, addr string, site nethttp.Site) (*Listener, error) {
	ln := &Listener{srv: s, name: network + " " + addr, site: site, udp: strings.HasPrefix(network, "udp"), served: make(chan struct{}), unbound: make(chan struct{})}
	var err error
	if ln.fds, ln.addr, err = inherited(s.cfg.Inherited.Take(ln.name)); err != nil {
		return nil, err
	}
	switch ln.inherited = ln.fds != nil; {
	case ln.inherited:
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

// Secure enables TLS on ln. It must be called before Serve.
func (ln *Listener) Secure(config *tls.Config) {
	ln.site.TLS = config.Clone()
	ln.site.TLS.DynamicRecordSizingDisabled = true // small records speed up the first byte but slow down the rest
}

// Addr returns the listener's address.
func (ln *Listener) Addr() net.Addr { return ln.addr }

// Close unbinds a listener that is not being served.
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

// site is one loop's share of a Listener.
type site struct {
	nethttp.Site
	fd         int32
	name       string
	serveHTTP1 func(net.Conn)           // starts serving a connection in package nethttp
	backend    func() *upstream.Backend // set for a TCP or UDP service
	flows      map[flowKey]*conn        // nil for TCP
	lookups    map[flowKey]*lookup      // flows that have no replica yet
	by         holdfast.SessionName     // how datagrams identify sessions; zero if they do not
	socket     int                      // index among the listener's sockets
	watched    bool                     // the socket is registered with epoll
	closing    bool                     // no new requests
	successor  func(ConnState)          // receives the connections during a handover; otherwise nil
	conns      int
	done       func() // called once, when the last connection is gone after a close or handover
}

// Serve serves connections until ctx is done. It then stops accepting and gives open connections up
// to grace to finish.
func (ln *Listener) Serve(ctx context.Context, grace time.Duration) {
	var delegated sync.WaitGroup
	serveHTTP1 := func(c net.Conn) {
		delegated.Go(func() { ln.srv.cfg.Std.ServeHTTP1(ctx, c, ln.site, grace) })
	}
	var loops sync.WaitGroup
	sites := make([]*site, len(ln.fds))
	for i, fd := range ln.fds {
		l := ln.loop(i)
		loops.Add(1)
		sites[i] = &site{
			Site: ln.site, fd: fd, name: ln.name, backend: ln.backend, socket: i, watched: true,
			serveHTTP1: serveHTTP1, done: loops.Done,
		}
		if ln.udp {
			sites[i].flows, sites[i].lookups, sites[i].watched = map[flowKey]*conn{}, map[flowKey]*lookup{}, !ln.inherited
		}
		l.post(func() { l.addSite(sites[i]) })
	}
	close(ln.served)
	<-ctx.Done()
	ln.srv.listeners.CompareAndDelete(ln.name, ln)
	leave := (*loop).closeSite
	if ln.srv.successor.Load() != nil && ln.site.TLS == nil {
		leave = (*loop).handOverSite
	}
	var bound sync.WaitGroup
	bound.Add(len(sites))
	ln.each(sites, func(l *loop, s *site) {
		leave(l, s)
		bound.Done()
	})
	bound.Wait()
	close(ln.unbound)
	limit := time.AfterFunc(upstream.Grace(ctx, grace), func() { ln.each(sites, (*loop).abortSite) })
	defer limit.Stop()
	loops.Wait()
	delegated.Wait()
}

// Unbound returns a channel that is closed when Serve has released the address after its context is
// done.
func (ln *Listener) Unbound() <-chan struct{} { return ln.unbound }

// loop returns the loop that owns the i-th socket.
func (ln *Listener) loop(i int) *loop { return ln.srv.loops[i%len(ln.srv.loops)] }

func (ln *Listener) each(sites []*site, f func(*loop, *site)) {
	for i, s := range sites {
		l := ln.loop(i)
		l.post(func() { f(l, s) })
	}
}

func (l *loop) addSite(s *site) {
	l.sites[s.fd] = s
	s.refreshSessionName()
	if s.flows != nil && l.fromClients == nil {
		l.fromClients, l.toClients = epoll.NewBatch(), epoll.NewBatch()
	}
	if s.watched {
		l.watchSite(s)
		return
	}
	time.AfterFunc(flowHandoverTimeout, func() { l.post(func() { l.startReading(s) }) })
}

func (l *loop) watchSite(s *site) {
	if err := epoll.Add(l.epoll, s.fd, 0, unix.EPOLLIN); err != nil {
		l.srv.cfg.Log.Error("watch listening socket", "err", err)
		l.forgetSite(s)
		s.closing = true
		l.siteDone(s)
	}
}

// firstRequestTimeout is how long a newly connected client has to send its request when the site
// closes.
const firstRequestTimeout = time.Second

// closeSite stops accepting on s. It first accepts the kernel's queue, unless a successor will.
// Idle connections are closed; a client that has just connected may send one request.
func (l *loop) closeSite(s *site) {
	if l.sites[s.fd] != s {
		return
	}
	if l.srv.successor.Load() == nil && s.flows == nil {
		l.acceptAll(s.fd, s)
	}
	l.sendReplies() // before the socket is closed
	l.forgetSite(s)
	s.closing = true
	s.cancelLookups()
	if s.flows != nil {
		l.abortSite(s)
		return
	}
	l.eachOf(s, func(c *conn) {
		waits := (c.phase == readHead || c.phase == hello || c.phase == proxyHeader) && len(c.in) == 0 && !c.blocked() && !epoll.HasMore(c.fd)
		switch {
		case c.mux != nil:
			l.drainMux(c.mux)
		case waits && c.hadRequest:
			l.closeFront(c)
		case waits:
			l.setTimeout(c, firstRequestTimeout)
		}
	})
	l.siteDone(s)
}

// forgetSite removes s's socket from epoll and closes it. Closing alone would leave it registered
// while a successor has it open.
func (l *loop) forgetSite(s *site) {
	_ = unix.EpollCtl(l.epoll, unix.EPOLL_CTL_DEL, int(s.fd), nil)
	unix.Close(int(s.fd))
	delete(l.sites, s.fd)
}

// abortSite closes all connections of s.
func (l *loop) abortSite(s *site) {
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
	if (s.closing || s.successor != nil) && s.conns == 0 && s.done != nil {
		s.done()
		s.done = nil
	}
}

// acceptPause is how long accepting pauses after running out of descriptors or memory.
const acceptPause = 50 * time.Millisecond

// pauseAccept briefly leaves new connections in the kernel's queue, so that the loop does not spin.
func (l *loop) pauseAccept(s *site) {
	l.srv.cfg.Log.Warn("out of file descriptors or memory: temporarily not accepting connections")
	_ = epoll.Mod(l.epoll, s.fd, 0, 0)
	time.AfterFunc(acceptPause, func() {
		l.post(func() {
			if l.sites[s.fd] == s {
				_ = epoll.Mod(l.epoll, s.fd, 0, unix.EPOLLIN)
			}
		})
	})
}

// siteReadable reads the datagrams or accepts the connections pending on s.
func (l *loop) siteReadable(s *site) {
	if s.flows != nil {
		l.readDatagrams(s)
	} else {
		l.acceptAll(s.fd, s)
	}
}

// acceptAll accepts the connections pending on s.
func (l *loop) acceptAll(fd int32, s *site) {
	var from unix.RawSockaddrAny
	for range 64 { // level-triggered: the event repeats if more are pending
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
			c.phase = proxyHeader
			l.setTimeout(c, l.srv.cfg.Limits.Head)
			continue
		}
		l.startConn(c)
	}
}

// startConn starts serving a connection whose client address is known.
func (l *loop) startConn(c *conn) {
	switch {
	case c.site.backend != nil:
		l.beginTCP(c)
		return
	case c.site.TLS != nil:
		c.phase = hello
	default:
		c.phase = readHead
	}
	l.setTimeout(c, l.srv.cfg.Limits.Head)
}
