package network

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/sockdiag"
)

// A machine that loses power closes none of its connections. Their other ends would retransmit for 15 minutes, or wait
// forever if they have nothing to send, so the node aborts those sockets in its containers.

// lostAddrs returns the addresses of replicas whose node was declared dead, or was removed, between two tables.
func lostAddrs(before, now Table) map[netip.Addr]bool {
	died := map[string]bool{}
	for _, o := range before.Others {
		died[o.ID] = true
	}
	for _, o := range now.Others {
		delete(died, o.ID)
	}
	for _, id := range now.Dead {
		died[id] = !slices.Contains(before.Dead, id)
	}
	lost := map[netip.Addr]bool{}
	if len(died) == 0 {
		return lost
	}
	for _, p := range slices.Concat(before.Endpoints, now.Endpoints) { // an address counts for its latest owner
		for _, a := range p.Addrs {
			if died[p.Node] {
				lost[a] = true
			} else {
				delete(lost, a)
			}
		}
	}
	return lost
}

// resetLost aborts the TCP connections between local replicas and the addresses in lost. It must
// run before their flows are deleted, because only conntrack knows the backend of a connection to a
// VIP.
func (n *Network) resetLost(lost map[netip.Addr]bool) error {
	if len(lost) == 0 {
		return nil
	}
	broken := map[netip.Addr][]sockdiag.Conn{} // by local address
	add := func(local, remote netip.AddrPort) {
		broken[local.Addr()] = append(broken[local.Addr()], sockdiag.Conn{Local: local, Remote: remote})
	}
	err := eachFlow(func(f flow, _ []byte) bool {
		switch {
		case f.protocol != unix.IPPROTO_TCP || f.closed:
		case lost[f.server.Addr()]:
			add(f.client, f.origDst)
		case lost[f.client.Addr()]:
			add(f.server, f.client)
		}
		return true
	})
	if err != nil {
		return fmt.Errorf("list flows: %w", err)
	}
	n.mu.Lock()
	sandboxes := slices.Collect(maps.Values(n.sandboxes))
	n.mu.Unlock()
	var errs []error
	for _, s := range sandboxes {
		errs = append(errs, n.abort(s, broken))
	}
	return errors.Join(errs...)
}

// abort aborts those of the connections in broken that belong to s.
func (n *Network) abort(s *sandbox, broken map[netip.Addr][]sockdiag.Conn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var conns []sockdiag.Conn
	for _, addr := range s.addrs {
		conns = append(conns, broken[addr]...)
	}
	if len(conns) == 0 {
		return nil
	}
	if n.cfg.AbortInVM != nil {
		n.cfg.AbortInVM(s.netns, conns)
	}
	return sockdiag.Abort(s.netns, conns)
}
