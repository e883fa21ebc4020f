package gateway

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/eventloop"
	"github.com/holdfast/holdfast/internal/gateway/nethttp"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// portRetry is the interval between attempts to open a port.
const portRetry = time.Second

// PortStatus is the status of a published port or an entrypoint.
type PortStatus struct {
	Listen  string `json:"listen"` // "tcp 0.0.0.0:8080"
	Service string `json:"service"`
	HTTP    bool   `json:"http,omitempty"`
	Routes  Scheme `json:"routes,omitempty"` // the entrypoint's scheme; "" for a published port
	Error   string `json:"error,omitempty"`  // why it is not open; retried every second
}

// ports reconciles the gateway's listeners with the routing table.
type ports struct {
	g           *Gateway
	entrypoints []*entrypoint
	done        sync.WaitGroup

	mu     sync.Mutex
	ctx    context.Context // nil until start is called
	open   map[portKey]*socket
	wanted []PortStatus
}

// portKey identifies a listener of a published port, including its protocol.
type portKey struct {
	listen route.Listen
	at     netip.AddrPort
	http   bool
}

// socket is a listener that is being served.
type socket struct {
	*eventloop.Listener
	end context.CancelFunc
}

// close returns once the address is released. Accepted connections continue.
func (s *socket) close() {
	s.end()
	<-s.Unbound()
}

func newPorts(g *Gateway) *ports { return &ports{g: g, open: map[portKey]*socket{}} }

// start allows sync to open ports until ctx is done.
func (p *ports) start(ctx context.Context) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ctx = ctx
}

// wait returns once all listeners have stopped. The context passed to start must be done.
func (p *ports) wait() {
	p.mu.Lock() // after this, sync starts no more listeners
	for _, f := range p.entrypoints {
		if f.end == nil { // bound, but ctx was done before it was served
			f.close()
		}
	}
	p.mu.Unlock()
	p.done.Wait()
}

// prepare closes the listeners that t no longer needs and binds the entrypoints that it does need.
// They must be bound early: an ACME challenge can arrive as soon as the certificate manager sees t.
func (p *ports) prepare(t *route.Table) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx != nil && p.ctx.Err() != nil {
		return // the successor owns the ports
	}
	wanted := map[portKey]bool{}
	for _, port := range t.Ports {
		for _, key := range keysOf(port) {
			wanted[key] = !p.blocked(t, port)
		}
	}
	for key, s := range p.open {
		if !wanted[key] {
			s.close()
			delete(p.open, key)
		}
	}
	for _, f := range p.entrypoints {
		p.follow(f, t)
	}
	p.g.tls.setOpen(slices.ContainsFunc(p.entrypoints, func(f *entrypoint) bool { return f.scheme == HTTPS && f.bound != nil }))
}

// sync serves the bound entrypoints and opens t's published ports. prepare must have been called
// with t.
func (p *ports) sync(t *route.Table) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx.Err() != nil {
		return // the successor owns the ports
	}
	was := p.wanted
	p.wanted = p.serveEntrypoints()
	for _, port := range t.Ports {
		st := PortStatus{Listen: port.Listen.String(), Service: port.Backend.Owner(), HTTP: port.HTTP != nil}
		if p.blocked(t, port) {
			st.Error = fmt.Sprintf("%s serves the routes of other apps", port.Listen)
		} else if err := p.ensure(port); err != nil {
			st.Error = err.Error()
		}
		p.wanted = append(p.wanted, st)
	}
	for _, st := range p.wanted {
		p.report(was, st)
	}
}

// keysOf returns the keys of port's listeners. A dual-stack port has one for IPv4 and one for IPv6.
func keysOf(port *route.Port) []portKey {
	key := portKey{listen: port.Listen, at: port.Listen.Addr, http: port.HTTP != nil}
	if !port.DualStack {
		return []portKey{key}
	}
	six := key
	six.at = netip.AddrPortFrom(netip.IPv6Unspecified(), key.at.Port())
	return []portKey{key, six}
}

// report logs st if it has changed.
func (p *ports) report(was []PortStatus, st PortStatus) {
	switch {
	case slices.Contains(was, st):
	case st.Error != "":
		p.g.cfg.Log.Warn("port is not open", "listen", st.Listen, "service", st.Service, "err", st.Error)
	default:
		p.g.cfg.Log.Info("published port is open", "listen", st.Listen, "service", st.Service)
	}
}

func (p *ports) ensure(port *route.Port) error {
	for _, key := range keysOf(port) {
		if p.open[key] != nil {
			continue
		}
		err := p.openPort(key)
		if errors.Is(err, syscall.EAFNOSUPPORT) && key.at != port.Listen.Addr {
			continue // a node without IPv6
		}
		if err != nil {
			return explainListen(route.Listen{Protocol: key.listen.Protocol, Addr: key.at}, key.at.Addr().String(), err)
		}
	}
	return nil
}

// explainListen turns an error from binding at into a message for users.
func explainListen(at fmt.Stringer, host string, err error) error {
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return fmt.Errorf("%s is taken by another program or listener on this node", at)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return fmt.Errorf("%s is not an address of this node", host)
	case errors.Is(err, syscall.EACCES):
		return fmt.Errorf("%s needs more privileges", at)
	}
	return err
}

// openPort binds a port and serves it.
func (p *ports) openPort(key portKey) error {
	network := key.listen.Protocol + "4"
	if key.at.Addr().Is6() {
		network = key.listen.Protocol + "6"
	}
	l, err := p.listenPort(network, key.at.String(), key)
	if err != nil {
		return err
	}
	ctx, end := context.WithCancel(p.ctx)
	p.open[key] = &socket{l, end}
	p.done.Go(func() { l.Serve(ctx, p.g.cfg.Grace) })
	return nil
}

func (p *ports) listenPort(network, addr string, key portKey) (*eventloop.Listener, error) {
	if key.http {
		return p.g.loops.Listen(network, addr, nethttp.Site{Port: &key.listen})
	}
	l, err := p.g.loops.Listen(network, addr, nethttp.Site{})
	if err == nil {
		l.Relay(p.backend(key))
	}
	return l, err
}

// backend returns a function that looks up the port's current backend.
func (p *ports) backend(key portKey) func() *upstream.Backend {
	return func() *upstream.Backend {
		view := p.g.set.View()
		if port := view.Table.Port(key.listen); port != nil {
			return view.Backends[port.Backend.Index]
		}
		return nil
	}
}

// failing reports whether a wanted port is not open.
func (p *ports) failing() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.wanted, func(s PortStatus) bool { return s.Error != "" })
}

func (p *ports) status() []PortStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.wanted)
}
