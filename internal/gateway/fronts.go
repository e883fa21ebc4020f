package gateway

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/holdfast/holdfast/internal/gateway/nethttp"
	"github.com/holdfast/holdfast/internal/gateway/route"
)

// Scheme is what is spoken at an address of the routes' own.
type Scheme string

// Schemes.
const (
	HTTP  Scheme = "http"
	HTTPS Scheme = "https"
	HTTP3 Scheme = "http3"
)

// front is an address of the routes' own. It is there while a route needs it. A service that publishes the same port
// gets it only if no other app's routes need it.
type front struct {
	scheme Scheme
	addr   string // as configured
	at     *net.TCPAddr
	needed []string           // by which services
	bound  listener           // nil: not there; HTTP/3 has none
	end    context.CancelFunc // of what is served; nil: nothing is
	err    error              // why it is not there although it is needed
}

func newFront(scheme Scheme, addr string) (*front, error) {
	at, err := net.ResolveTCPAddr("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("listen for %s: %w", scheme, err)
	}
	return &front{scheme: scheme, addr: addr, at: at}, nil
}

// addFronts makes the fronts that are configured.
func (p *ports) addFronts() error {
	add := func(scheme Scheme, addrs []string) error {
		for _, addr := range addrs {
			f, err := newFront(scheme, addr)
			if err != nil {
				return err
			}
			p.fronts = append(p.fronts, f)
		}
		return nil
	}
	err := errors.Join(add(HTTP, p.g.cfg.Listen), add(HTTPS, p.g.cfg.TLS.Listen))
	if p.g.cfg.TLS.HTTP3 {
		err = errors.Join(err, add(HTTP3, p.g.cfg.TLS.Listen))
	}
	return err
}

// listen is the front's address as that of a published port.
func (f *front) listen() route.Listen {
	l := route.Listen{Protocol: "tcp", Addr: f.at.AddrPort()}
	if f.scheme == HTTP3 {
		l.Protocol = "udp"
	}
	return l
}

func (f *front) String() string { return f.listen().Protocol + " " + f.addr }

// users are the services whose routes need f.
func (f *front) users(t *route.Table) []string {
	var out []string
	for _, r := range t.Routes {
		if name := r.Backend.Owner(); (f.scheme == HTTP || r.Spec.TLS != nil) && !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	return out
}

// keptFrom reports whether a route of another app needs f, so that app cannot publish its port. HTTP/3 gives way: its clients
// fall back to TCP.
func (f *front) keptFrom(t *route.Table, app string) bool {
	return f.scheme != HTTP3 && slices.ContainsFunc(t.Routes, func(r *route.Route) bool {
		return r.Backend.App != app && (f.scheme == HTTP || r.Spec.TLS != nil)
	})
}

// blocked reports whether a published port must stay closed because routes need its address.
func (p *ports) blocked(t *route.Table, port *route.Port) bool {
	return slices.ContainsFunc(p.fronts, func(f *front) bool { return port.Listen.Meets(f.listen()) && f.keptFrom(t, port.Backend.App) })
}

// follow opens or closes f as t has it.
func (p *ports) follow(f *front, t *route.Table) {
	f.needed, f.err = f.users(t), nil
	rival := t.Publisher(f.listen())
	if rival != nil && f.keptFrom(t, rival.App) {
		rival = nil
	}
	if rival != nil {
		f.err = fmt.Errorf("%s is published by %s", f, rival.Owner())
		if i := slices.Index(f.needed, rival.Owner()); i >= 0 { // what comes there is for it anyhow
			f.needed = slices.Delete(f.needed, i, i+1)
		}
	}
	if len(f.needed) == 0 || rival != nil {
		f.close()
		return
	}
	if f.bound != nil || f.scheme == HTTP3 {
		return
	}
	l, err := p.listenHTTP("tcp", f.addr, nethttp.Site{})
	if err != nil {
		f.err = explainListen(f, f.addr, err)
		return
	}
	if f.scheme == HTTPS {
		l.Secure(p.g.tls.config)
	}
	f.bound = l
}

// close returns when the address is free; that of HTTP/3 is when its clients are gone.
func (f *front) close() {
	switch {
	case f.end != nil && f.bound != nil:
		(&socket{f.bound, f.end}).close()
	case f.end != nil:
		f.end()
	case f.bound != nil:
		f.bound.Close()
	}
	f.bound, f.end = nil, nil
}

// serveFronts serves the fronts that are there, and returns those that are not, for each service that needs them.
func (p *ports) serveFronts() []PortStatus {
	var missing []PortStatus
	for _, f := range p.fronts {
		if f.err != nil && f.scheme != HTTP3 {
			for _, service := range f.needed {
				missing = append(missing, PortStatus{Listen: f.String(), Service: service, Routes: f.scheme, Error: f.err.Error()})
			}
		}
		if f.end != nil || f.err != nil || len(f.needed) == 0 {
			continue
		}
		ctx, end := context.WithCancel(p.ctx)
		f.end = end
		run := func(ctx context.Context) error { return p.g.serveHTTP3(ctx, f.at) }
		if l := f.bound; l != nil {
			run = func(ctx context.Context) error { return l.Serve(ctx, p.g.cfg.Grace) }
		}
		p.serve(ctx, f.String(), run)
	}
	return missing
}
