package network

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"syscall"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// portHolder reserves published ports by binding them, which also detects conflicts with the node's
// programs. The kernel redirects a published port before any socket sees it, so a program listening
// there would silently get no traffic.
type portHolder struct {
	held map[portKey]io.Closer
}

type portKey struct {
	ip       netip.Addr
	port     uint16
	protocol string
}

// hold reserves exactly ports. It returns those that can be published and those that cannot, with
// an ErrConflict that names the latter.
func (h *portHolder) hold(ctx context.Context, ports []HostPort) (free, taken []HostPort, err error) {
	want := map[portKey]bool{}
	for _, p := range ports {
		want[portKey{p.HostIP, p.Port, p.Protocol}] = true
	}
	for k, c := range h.held {
		if !want[k] {
			_ = c.Close()
			delete(h.held, k)
		}
	}
	var errs []error
	for _, p := range ports {
		if err := h.take(ctx, portKey{p.HostIP, p.Port, p.Protocol}); err != nil {
			errs, taken = append(errs, err), append(taken, p)
			continue
		}
		free = append(free, p)
	}
	return free, taken, errors.Join(errs...)
}

func (h *portHolder) take(ctx context.Context, k portKey) error {
	if h.held[k] != nil {
		return nil
	}
	ip := k.ip
	if !ip.IsValid() {
		ip = netip.IPv4Unspecified()
	}
	c, err := listen(ctx, k.protocol, netip.AddrPortFrom(ip, k.port).String())
	if errors.Is(err, syscall.EADDRINUSE) {
		return holdfast.Errorf(holdfast.ErrConflict, "host port %s:%d/%s is in use by another program on this node", ip, k.port, k.protocol)
	}
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		return nil // the node may get the address later; no other program can bind it either
	}
	if err != nil {
		return fmt.Errorf("hold host port %s:%d/%s: %w", ip, k.port, k.protocol, err)
	}
	h.held[k] = c
	return nil
}

func listen(ctx context.Context, protocol, addr string) (io.Closer, error) {
	var l net.ListenConfig
	if protocol == "udp" {
		return l.ListenPacket(ctx, "udp4", addr)
	}
	return l.Listen(ctx, "tcp4", addr)
}

func (h *portHolder) close() {
	for k, c := range h.held {
		_ = c.Close()
		delete(h.held, k)
	}
}
