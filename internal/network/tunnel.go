package network

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The VXLAN uses neither multicast nor learning. Its neighbour and forwarding entries are written
// from the table. One link serves all VXLAN peers; it is created for the first one and then kept.
const (
	vxlanLink = "hf-vxlan"
	vxlanID   = 0x4846
	VXLANPort = 7444
)

// tunnels holds the interface indexes of the tunnel links, or 0 for those that do not exist.
type tunnels struct {
	vxlan, wireguard int
}

// applyTunnels creates the VXLAN link if t needs it, and sets its peers.
func (n *Network) applyTunnels(t Table) error {
	var nodes []Node
	for _, o := range t.Others {
		if PathBetween(t.This.Link, o.Link) == VXLAN {
			nodes = append(nodes, o)
		}
	}
	if len(nodes) == 0 && n.tunnels.vxlan == 0 {
		return nil
	}
	link, err := n.ensureVXLAN(t.This)
	if err != nil {
		return fmt.Errorf("make %s: %w", vxlanLink, err)
	}
	n.tunnels.vxlan = link
	return n.applyNeighbours(link, nodes)
}

func (n *Network) ensureVXLAN(this Node) (index int, err error) {
	want := &netlink.Vxlan{
		LinkAttrs: netlink.LinkAttrs{
			Name: vxlanLink, Flags: net.FlagUp, HardwareAddr: nodeMAC(this.ID), TxQLen: -1, MTU: pathMTU(this.Link, this.Link, VXLAN),
		},
		VxlanId: vxlanID, Port: VXLANPort, SrcAddr: this.Address.AsSlice(),
	}
	found, err := n.nl.LinkByName(vxlanLink)
	if err == nil {
		if have, ok := found.(*netlink.Vxlan); ok && sameVXLAN(have, want) {
			return have.Index, n.restoreLink(have, want.MTU, linkSysctls(vxlanLink))
		}
		if err := n.nl.LinkDel(found); err != nil {
			return 0, fmt.Errorf("remove existing link with different settings: %w", err)
		}
	} else if _, none := errors.AsType[netlink.LinkNotFoundError](err); !none {
		return 0, err
	}
	if err := n.nl.LinkAdd(want); err != nil {
		return 0, err
	}
	if found, err = n.nl.LinkByName(vxlanLink); err != nil {
		return 0, err
	}
	return found.Attrs().Index, setSysctls(linkSysctls(vxlanLink))
}

func sameVXLAN(a, b *netlink.Vxlan) bool {
	return a.VxlanId == b.VxlanId && a.Port == b.Port && a.SrcAddr.Equal(b.SrcAddr) &&
		bytes.Equal(a.HardwareAddr, b.HardwareAddr) && !a.Learning
}

// neighbourEntry is a neighbour entry (address → MAC) or a forwarding entry (MAC → host) of the
// link.
type neighbourEntry struct {
	family int
	ip     netip.Addr
	mac    string
}

func (e neighbourEntry) kernel(link int) *netlink.Neigh {
	k := neighbour(link, e.ip, net.HardwareAddr(e.mac))
	k.Family = e.family
	if e.family == unix.AF_BRIDGE {
		k.Flags = netlink.NTF_SELF
	}
	return k
}

// applyNeighbours sets the VXLAN link's entries to those for nodes.
func (n *Network) applyNeighbours(link int, nodes []Node) error {
	var want, have []neighbourEntry
	for _, o := range nodes {
		mac := string(nodeMAC(o.ID))
		want = append(want, neighbourEntry{unix.AF_BRIDGE, o.Address, mac}, neighbourEntry{unix.AF_INET, o.Link.Addr, mac})
	}
	for _, family := range []int{unix.AF_BRIDGE, unix.AF_INET} {
		there, err := dump(func() ([]netlink.Neigh, error) { return n.nl.NeighList(link, family) })
		if err != nil {
			return fmt.Errorf("list neighbours of %s: %w", vxlanLink, err)
		}
		for _, e := range there {
			if e.State&netlink.NUD_PERMANENT != 0 { // the others are the kernel's attempts to resolve an address
				have = append(have, neighbourEntry{family, addrOf(e.IP), string(e.HardwareAddr)})
			}
		}
	}
	for _, e := range have { // delete first, since a MAC maps to only one host
		if slices.Contains(want, e) {
			continue
		}
		if err := n.nl.NeighDel(e.kernel(link)); err != nil && !errors.Is(err, syscall.ENOENT) {
			return fmt.Errorf("remove neighbour %s of %s: %w", e.ip, vxlanLink, err)
		}
	}
	for _, e := range want {
		if slices.Contains(have, e) {
			continue
		}
		if err := n.nl.NeighSet(e.kernel(link)); err != nil {
			return fmt.Errorf("add neighbour %s of %s: %w", e.ip, vxlanLink, err)
		}
	}
	return nil
}
