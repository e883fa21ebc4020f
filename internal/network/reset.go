package network

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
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
	broken, local := map[connection]bool{}, map[netip.Addr]bool{}
	err := eachFlow(func(f flow, _ []byte) bool {
		switch {
		case f.protocol != unix.IPPROTO_TCP || f.closed:
		case lost[f.server.Addr()]:
			broken[connection{f.client, f.origDst}], local[f.client.Addr()] = true, true
		case lost[f.client.Addr()]:
			broken[connection{f.server, f.client}], local[f.server.Addr()] = true, true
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
		errs = append(errs, s.abort(local, broken))
	}
	return errors.Join(errs...)
}

// abort aborts the sandbox's connections that are in broken, if it has one of the addresses in local.
func (s *sandbox) abort(local map[netip.Addr]bool, broken map[connection]bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.ContainsFunc(s.addrs, func(a netip.Addr) bool { return local[a] }) {
		return nil
	}
	ns, err := netns.GetFromPath(s.netns)
	if errors.Is(err, fs.ErrNotExist) { // its container has ended
		return nil
	}
	if err != nil {
		return fmt.Errorf("open %s: %w", s.netns, err)
	}
	defer func() { _ = ns.Close() }()
	return inNamespace(ns, func() error { return abortSockets(broken) })
}
