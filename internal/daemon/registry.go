package daemon

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"

	"github.com/vishvananda/netlink"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// serveRegistry answers the OCI distribution API on this machine.
func (d *process) serveRegistry(ctx context.Context) error {
	if d.cfg.Registry == "off" {
		return nil
	}
	listen := func() (net.Listener, error) { return net.Listen("tcp", d.cfg.Registry) }
	without := api.Problem{
		What:   "docker push has nowhere to go",
		Advice: "end the program that has the address, or run the agent with another --registry, such as 127.0.0.1:5051",
	}
	return d.keepServing(ctx, without, listen, func(l net.Listener) error {
		d.pushes.Store(true)
		defer d.pushes.Store(false)
		return ServeHTTP(ctx, l, d.images.Handler(admitLocal, d.nodeImages().Remove))
	})
}

// admitLocal lets those of this machine's users have its images who may use the agent. Any other address than loopback is one that
// the node's owner has opened, with --registry, to all who reach it.
func admitLocal(r *http.Request) error {
	here := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	if !here.IP.IsLoopback() {
		return nil
	}
	there, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return err
	}
	uid, err := socketOwner(net.TCPAddrFromAddrPort(there), here)
	if err != nil {
		return holdfast.Errorf(holdfast.ErrForbidden, "the kernel does not say whose connection this is (%v): use holdfast image import", err)
	}
	if uid != 0 && !api.InGroup(uid) {
		return holdfast.Errorf(holdfast.ErrForbidden, "this registry is for root and the group %s, not for user %d: use sudo", api.Group, uid)
	}
	return nil
}

// socketOwner returns the user who has connected a TCP socket of this machine (sock_diag(7)).
func socketOwner(from, to *net.TCPAddr) (uid int, err error) {
	s, err := netlink.SocketGet(from, to)
	switch {
	case err != nil:
		return 0, err
	case !s.ID.Source.Equal(from.IP) || !s.ID.Destination.Equal(to.IP) || int(s.ID.DestinationPort) != to.Port: // it was found by its port
		return 0, errors.New("another has the same port")
	case s.INode == 0: // it reads as root's then
		return 0, net.ErrClosed
	}
	return int(s.UID), nil
}

// keepServing serves what listen returns until ctx ends. While another program has the address the node goes on without it, which the log
// says once and doctor as long as it is so, and it is tried again.
func (d *process) keepServing(ctx context.Context, without api.Problem, listen func() (net.Listener, error), serve func(net.Listener) error) error {
	for {
		l, err := listen()
		if err == nil {
			d.warnings.Delete(without.What)
			err = serve(l)
		}
		if err != nil && ctx.Err() == nil {
			now := without
			now.What += ": " + err.Error()
			if _, told := d.warnings.Swap(without.What, now); !told {
				d.cfg.Log.Error(now.What, "advice", now.Advice)
			}
		}
		if err := pause.For(ctx, checkEvery); err != nil {
			return err
		}
	}
}
