package manager

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"

	"github.com/vishvananda/netlink"

	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/monitor/warnings"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// RegistryIsUp reports whether ServeRegistry is listening.
func (m *Manager) RegistryIsUp() bool { return m.serving.Load() }

// ServeRegistry serves the OCI distribution API at addr, unless that is "off". While the address is
// taken it keeps a warning in warn.
func (m *Manager) ServeRegistry(ctx context.Context, addr string, warn *warnings.Set) error {
	if addr == "off" {
		return nil
	}
	listen := func() (net.Listener, error) { return net.Listen("tcp", addr) }
	without := api.Problem{
		What:   "the registry for docker push is not listening",
		Advice: "stop the program that uses the address, or run the agent with another --registry, such as 127.0.0.1:5051",
	}
	return warn.KeepServing(ctx, m.log, without, listen, func(l net.Listener) error {
		m.serving.Store(true)
		defer m.serving.Store(false)
		return subprocess.ServeHTTP(ctx, l, m.store.Handler(admitLocal, m.Remove))
	})
}

// admitLocal restricts loopback connections to the local users who may use the agent. Any other
// address was opened on purpose with --registry, and admits everyone.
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
		return holdfast.Errorf(holdfast.ErrForbidden, "cannot identify the user of this connection (%v): use holdfast image import", err)
	}
	if uid != 0 && !api.InGroup(uid) {
		return holdfast.Errorf(holdfast.ErrForbidden, "this registry is for root and the group %s, not for user %d: use sudo", api.Group, uid)
	}
	return nil
}

// socketOwner returns the user who owns a local TCP socket (sock_diag(7)).
func socketOwner(from, to *net.TCPAddr) (uid int, err error) {
	s, err := netlink.SocketGet(from, to)
	switch {
	case err != nil:
		return 0, err
	case !s.ID.Source.Equal(from.IP) || !s.ID.Destination.Equal(to.IP) || int(s.ID.DestinationPort) != to.Port: // the kernel matched on the port alone
		return 0, errors.New("another socket has the same port")
	case s.INode == 0: // a closed socket is reported as root's
		return 0, net.ErrClosed
	}
	return int(s.UID), nil
}
