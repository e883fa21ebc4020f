package network

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/holdfast/holdfast/internal/sys/pause"
)

const (
	// checkEvery is the period of the checks for what the kernel does not report, and of retries.
	checkEvery = time.Second
	// settle is the least pause before a repair, in which further notifications accumulate.
	settle = 50 * time.Millisecond
)

// damage says which parts of the kernel's state may differ from the desired one.
type damage struct {
	all       bool
	links     map[int]bool // indexes of links whose settings, addresses or routes changed; 0 for routes without a link
	neighbors map[int]bool // indexes of links whose neighbor or forwarding entries changed
}

// resync repairs outside changes to the node's network until the Network is closed. A link that goes down loses its routes, network
// managers and hardening scripts reset addresses and sysctls, and firewalls flush all rules when they reload.
func (n *Network) resync() {
	failed, wait := true, settle // the first pass finds what changed while no agent ran
	for {
		select {
		case <-n.closed:
			return
		case <-time.After(pause.Aligned(checkEvery)):
		case <-n.watcher.changed:
			time.Sleep(wait)
		}
		began, d := time.Now(), n.watcher.take()
		d.all = d.all || failed
		err := n.restore(d)
		failed, wait = err != nil, min(max(10*time.Since(began), settle), checkEvery)
		switch last := n.failure.Load(); {
		case err == nil || errors.Is(err, errNoTable):
			n.failure.Store(nil)
		case last == nil:
			n.cfg.Log.Warn("repair the node's network", "err", err)
			n.failure.Store(&failure{err, began})
		}
	}
}

// failure is the first of a series of failed repairs.
type failure struct {
	err   error
	since time.Time
}

// Unrepaired returns an error if every repair of the kernel's state has failed for five seconds. It does not block.
func (n *Network) Unrepaired() error {
	if f := n.failure.Load(); f != nil && time.Since(f.since) >= 5*time.Second {
		return f.err
	}
	return nil
}

var errNoTable = errors.New("no table is applied")

// restore repairs d and the firewall. Without damage, its cost does not depend on the number of sandboxes.
func (n *Network) restore(d damage) error {
	n.applyMu.Lock()
	defer n.applyMu.Unlock()
	if n.table == nil {
		return errNoTable
	}
	// The kernel does not report every sysctl. Scripts set them on all links, so one sandbox tells of the others.
	if s := n.anySandbox(); d.links[n.lo] || s != nil && !hasSysctls(vethSysctls(s.name)) {
		d.all = true // routes to sandboxes silently go with their source address on lo
	}
	sandboxes, node := n.affected(d)
	firewall, err := n.rules.changed()
	errs := []error{err}
	if firewall || d.all {
		errs = append(errs, n.passFirewalls()) // first, because its writes also count as a change
	}
	if firewall || node {
		errs = append(errs, n.prepareNode(), n.apply(context.Background(), *n.table), n.forwardUnderlay(n.table.This.Address))
	}
	var first error // a thousand sandboxes fail for the same reason
	for _, s := range sandboxes {
		if err := n.restoreSandbox(s); first == nil {
			first = err
		}
	}
	return errors.Join(append(errs, first)...)
}

// anySandbox returns a random sandbox, or nil if there is none.
func (n *Network) anySandbox() *sandbox {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range n.sandboxes {
		return s
	}
	return nil
}

// affected returns the sandboxes that d concerns, and whether it concerns the rest of the node's network.
func (n *Network) affected(d damage) (sandboxes []*sandbox, node bool) {
	if !d.all && len(d.links)+len(d.neighbors) == 0 {
		return nil, false
	}
	n.mu.Lock()
	sandboxes = slices.Collect(maps.Values(n.sandboxes))
	n.mu.Unlock()
	if d.all {
		return sandboxes, true
	}
	sandboxes = slices.DeleteFunc(sandboxes, func(s *sandbox) bool { return !d.links[s.host] && !d.neighbors[s.host] })
	if d.links[0] || d.links[n.tunnels.vxlan] || d.links[n.tunnels.wireguard] || d.neighbors[n.tunnels.vxlan] {
		return sandboxes, true
	}
	for index := range d.links { // veths come and go with every replica
		if link, err := n.nl.LinkByIndex(index); err == nil && !strings.HasPrefix(link.Attrs().Name, n.cfg.Prefix) {
			return sandboxes, true
		}
	}
	return sandboxes, false
}

// forwardUnderlay enables forwarding on the link that has address. systemd-networkd sets that for each link.
func (n *Network) forwardUnderlay(address netip.Addr) error {
	if link, _ := linkWith(address); link != nil {
		return setOptionalSysctl("net/ipv4/conf/"+link.Attrs().Name+"/forwarding", "1")
	}
	return nil
}

// restoreSandbox repairs the node's end of a veth. A veth that is gone is not an error, because it goes with its namespace.
func (n *Network) restoreSandbox(s *sandbox) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := n.restoreVethLocked(s)
	if _, gone := errors.AsType[netlink.LinkNotFoundError](err); err == nil || gone || errors.Is(err, syscall.ENODEV) {
		return nil
	}
	return fmt.Errorf("repair %s: %w", s.name, err)
}

func (n *Network) restoreVethLocked(s *sandbox) error {
	link, err := n.nl.LinkByIndex(s.host)
	if err != nil {
		return err
	}
	if err := n.restoreLink(link, s.mtu, vethSysctls(s.name)); err != nil {
		return err
	}
	_, peerMAC := macs(s.name)
	for _, addr := range s.addrs {
		if err := n.nl.NeighSet(neighbour(s.host, addr, peerMAC)); err != nil {
			return err
		}
		// An existing route stays, because the address may have a new owner.
		if err := n.nl.RouteAdd(hostRoute(s, addr)); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}
	return nil
}

// restoreLink gives link its MTU and sysctls, and sets it up. It writes only what differs.
func (n *Network) restoreLink(link netlink.Link, mtu int, settings []sysctl) error {
	if link.Attrs().MTU != mtu {
		if err := n.nl.LinkSetMTU(link, mtu); err != nil {
			return fmt.Errorf("set MTU to %d: %w", mtu, err)
		}
	}
	if err := setSysctls(settings); err != nil {
		return err
	}
	if link.Attrs().RawFlags&syscall.IFF_UP != 0 {
		return nil
	}
	return n.nl.LinkSetUp(link)
}
