package gateway

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/holdfast/holdfast/internal/gateway/eventloop"
	"github.com/holdfast/holdfast/internal/gateway/nethttp"
	"github.com/holdfast/holdfast/internal/gateway/route"
)

// Scheme is the protocol of an entrypoint.
type Scheme string

// Schemes.
const (
	HTTP  Scheme = "http"
	HTTPS Scheme = "https"
	HTTP3 Scheme = "http3"
)

// entrypoint is an HTTP(S) address shared by all routes. It is open only while a route needs it. A
// service can publish the same port only if no other app's routes need it.
type entrypoint struct {
	scheme   Scheme
	addr     string // as configured
	at       *net.TCPAddr
	neededBy []string            // services whose routes need it
	bound    *eventloop.Listener // nil if closed; always nil for HTTP/3
	end      context.CancelFunc  // stops serving; nil if not being served
	err      error               // why it is not open although it is needed
}

func newEntrypoint(scheme Scheme, addr string) (*entrypoint, error) {
	at, err := net.ResolveTCPAddr("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("listen for %s: %w", scheme, err)
	}
	return &entrypoint{scheme: scheme, addr: addr, at: at}, nil
}

// addEntrypoints creates the configured entrypoints.
func (p *ports) addEntrypoints() error {
	add := func(scheme Scheme, addrs []string) error {
		for _, addr := range addrs {
			f, err := newEntrypoint(scheme, addr)
			if err != nil {
				return err
			}
			p.entrypoints = append(p.entrypoints, f)
		}
		return nil
	}
	err := errors.Join(add(HTTP, p.g.cfg.Listen), add(HTTPS, p.g.cfg.TLS.Listen))
	if p.g.cfg.TLS.HTTP3 {
		err = errors.Join(err, add(HTTP3, p.g.cfg.TLS.Listen))
	}
	return err
}

// listen returns the entrypoint's address in the form used for published ports.
func (f *entrypoint) listen() route.Listen {
	l := route.Listen{Protocol: "tcp", Addr: f.at.AddrPort()}
	if f.scheme == HTTP3 {
		l.Protocol = "udp"
	}
	return l
}

func (f *entrypoint) String() string { return f.listen().Protocol + " " + f.addr }

// users returns the services whose routes need f.
func (f *entrypoint) users(t *route.Table) []string {
	var out []string
	for _, r := range t.Routes {
		if name := r.Backend.Owner(); (f.scheme == HTTP || r.Spec.TLS != nil) && !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	return out
}

// reservedAgainst reports whether another app's route needs f, in which case app cannot publish its
// port. HTTP/3 never reserves its port, because its clients fall back to TCP.
func (f *entrypoint) reservedAgainst(t *route.Table, app string) bool {
	return f.scheme != HTTP3 && slices.ContainsFunc(t.Routes, func(r *route.Route) bool {
		return r.Backend.App != app && (f.scheme == HTTP || r.Spec.TLS != nil)
	})
}

// blocked reports whether a published port must stay closed because routes need its address.
func (p *ports) blocked(t *route.Table, port *route.Port) bool {
	return slices.ContainsFunc(p.entrypoints, func(f *entrypoint) bool {
		return port.Listen.Conflicts(f.listen()) && f.reservedAgainst(t, port.Backend.App)
	})
}

// follow opens or closes f as t requires.
func (p *ports) follow(f *entrypoint, t *route.Table) {
	f.neededBy, f.err = f.users(t), nil
	publisher := t.Publisher(f.listen())
	if publisher != nil && f.reservedAgainst(t, publisher.App) {
		publisher = nil
	}
	if publisher != nil {
		f.err = fmt.Errorf("%s is published by %s", f, publisher.Owner())
		if i := slices.Index(f.neededBy, publisher.Owner()); i >= 0 { // the publisher receives that traffic anyway
			f.neededBy = slices.Delete(f.neededBy, i, i+1)
		}
	}
	if len(f.neededBy) == 0 || publisher != nil {
		f.close()
		return
	}
	if f.bound != nil || f.scheme == HTTP3 {
		return
	}
	l, err := p.g.loops.Listen("tcp", f.addr, nethttp.Site{})
	if err != nil {
		f.err = explainListen(f, f.addr, err)
		return
	}
	if f.scheme == HTTPS {
		l.Secure(p.g.tls.config)
	}
	f.bound = l
}

// close returns once the address is released. An HTTP/3 address is released later, when its last
// client disconnects.
func (f *entrypoint) close() {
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

// serveEntrypoints starts serving the open entrypoints. For each that could not be opened, it
// returns one status per service that needs it.
func (p *ports) serveEntrypoints() []PortStatus {
	var missing []PortStatus
	for _, f := range p.entrypoints {
		if f.err != nil && f.scheme != HTTP3 {
			for _, service := range f.neededBy {
				missing = append(missing, PortStatus{Listen: f.String(), Service: service, Routes: f.scheme, Error: f.err.Error()})
			}
		}
		if f.end != nil || f.err != nil || len(f.neededBy) == 0 {
			continue
		}
		ctx, end := context.WithCancel(p.ctx)
		f.end = end
		if l := f.bound; l != nil {
			p.done.Go(func() { l.Serve(ctx, p.g.cfg.Grace) })
			continue
		}
		p.done.Go(func() {
			if err := p.g.serveHTTP3(ctx, f.at); err != nil {
				p.g.cfg.Log.Error("gateway listener stopped", "listen", f.String(), "err", err)
			}
		})
	}
	return missing
}
