package network

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/nsenter"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// sandbox is the state of one veth. Everything except netns can be read back from the kernel.
type sandbox struct {
	name string // of the veth's end on the node
	host int    // its index
	mtu  int

	mu    sync.Mutex      // guards the rest
	inner *netlink.Handle // in the sandbox's namespace, from Prepare to Connect; nil when not open
	peer  int             // index of eth0 in the sandbox, with inner
	netns string          // path of its namespace
	addrs []netip.Addr    // routed to it
}

func (s *sandbox) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closeLocked()
}

func (s *sandbox) closeLocked() {
	if s.inner != nil {
		s.inner.Close()
		s.inner = nil
	}
}

// Prepare creates the link for sandboxID: a veth with eth0 in the namespace at netnsPath, lo up,
// and a default route through Gateway, but no address. It runs ahead of Connect, for prewarmed
// sandboxes. It is idempotent.
func (n *Network) Prepare(ctx context.Context, sandboxID, netnsPath string) error {
	if err := ctx.Err(); err != nil {
		return context.Cause(ctx)
	}
	s, err := n.prepare(ctx, sandboxID, netnsPath)
	if err != nil {
		return fmt.Errorf("prepare network of sandbox %s: %w", sandboxID, err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if old := n.sandboxLocked(sandboxID); old != nil {
		old.close()
		s.addrs = old.addrs
	}
	n.sandboxes[sandboxID] = s
	return nil
}

func (n *Network) prepare(ctx context.Context, sandboxID, netnsPath string) (*sandbox, error) {
	ns, err := netns.GetFromPath(netnsPath)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", netnsPath, err)
	}
	defer func() { _ = ns.Close() }()
	s, err := n.ensureVeth(n.linkName(sandboxID), ns)
	if err != nil {
		return nil, err
	}
	s.netns = netnsPath
	if err := s.openInner(ns); err != nil {
		return nil, err
	}
	err = s.setUpInner(ns)
	if err == nil {
		err = n.awaitCarrier(ctx, s)
	}
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

// awaitCarrier waits until the host end can send. The kernel enables it some time after the peer
// comes up, and silently drops packets until then. On newer kernels, querying the link state
// enables it immediately.
func (n *Network) awaitCarrier(ctx context.Context, s *sandbox) error {
	ctx, cancel := context.WithTimeoutCause(ctx, 2*time.Second, errors.New("the link did not come up"))
	defer cancel()
	for {
		link, err := n.nl.LinkByIndex(s.host)
		if err != nil {
			return fmt.Errorf("find %s: %w", s.name, err)
		}
		if link.Attrs().OperState == netlink.OperUp {
			return nil
		}
		if err := pause.For(ctx, 200*time.Microsecond); err != nil {
			return err
		}
	}
}

// linkName returns the name of the host end of sandboxID's veth. It is derived from the ID, so it
// need not be stored.
func (n *Network) linkName(sandboxID string) string {
	sum := sha256.Sum256([]byte(sandboxID))
	return n.cfg.Prefix + hex.EncodeToString(sum[:])[:15-len(n.cfg.Prefix)]
}

// ensureVeth creates the veth with its peer directly in ns. That takes two netlink messages,
// instead of five to create, move and enable it.
func (n *Network) ensureVeth(name string, ns netns.NsHandle) (*sandbox, error) {
	hostMAC, peerMAC := macs(name)
	veth := &netlink.Veth{
		LinkAttrs:        netlink.LinkAttrs{Name: name, MTU: n.cfg.MTU, Flags: net.FlagUp, HardwareAddr: hostMAC, TxQLen: -1, NumTxQueues: 1, NumRxQueues: 1},
		PeerName:         "eth0",
		PeerHardwareAddr: peerMAC,
		PeerMTU:          uint32(n.cfg.MTU),
		PeerNamespace:    netlink.NsFd(ns),
	}
	if err := n.nl.LinkAdd(veth); err != nil && !errors.Is(err, os.ErrExist) {
		return nil, fmt.Errorf("create veth %s: %w", name, err)
	}
	link, err := n.nl.LinkByName(name)
	if err != nil {
		return nil, fmt.Errorf("find veth %s: %w", name, err)
	}
	if err := setSysctls(vethSysctls(name)); err != nil {
		return nil, err
	}
	return &sandbox{name: name, host: link.Attrs().Index, mtu: link.Attrs().MTU}, nil
}

// vethSysctls returns the settings of the host end. route_localnet is for ports published on 127.0.0.1; the rules keep replicas from
// the node's loopback.
func vethSysctls(name string) []sysctl {
	return append(linkSysctls(name), sysctl{"net/ipv4/conf/" + name + "/route_localnet", "1"})
}

// macs returns fixed, locally administered addresses for a veth's ends. They allow permanent
// neighbour entries, which avoid ARP delays and neighbour table overflow.
func macs(name string) (host, peer net.HardwareAddr) {
	sum := sha256.Sum256([]byte(name))
	host, peer = net.HardwareAddr(sum[:6]), net.HardwareAddr(sum[6:12])
	host[0], peer[0] = host[0]&0xfc|0x02, peer[0]&0xfc|0x02
	return host, peer
}

func (s *sandbox) openInner(ns netns.NsHandle) error {
	inner, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("open netlink in the sandbox: %w", err)
	}
	peer, err := inner.LinkByName("eth0")
	if err != nil {
		inner.Close()
		return fmt.Errorf("find eth0 in the sandbox: %w", err)
	}
	s.inner, s.peer = inner, peer.Attrs().Index
	return nil
}

func (s *sandbox) setUpInner(ns netns.NsHandle) error {
	if err := nsenter.Net(ns, func() error {
		// The host end has no IPv6. Autoconfiguration would only add multicast entries to the
		// neighbour table, which all namespaces share and which holds 1,024 by default.
		if err := setOptionalSysctl("net/ipv6/conf/eth0/disable_ipv6", "1"); err != nil {
			return err
		}
		// For dockerResolver. The node forwards no packets to or from loopback addresses, so the sandbox's own stay private.
		if err := setSysctl("net/ipv4/conf/eth0/route_localnet", "1"); err != nil {
			return err
		}
		// As in Docker, non-root programs may listen on privileged ports in their own namespace.
		return setSysctl("net/ipv4/ip_unprivileged_port_start", "0")
	}); err != nil {
		return err
	}
	lo, err := s.inner.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("find lo in the sandbox: %w", err)
	}
	for _, link := range []netlink.Link{lo, s.link()} {
		if err := s.inner.LinkSetUp(link); err != nil {
			return fmt.Errorf("set %s up in the sandbox: %w", link.Attrs().Name, err)
		}
	}
	hostMAC, _ := macs(s.name)
	if err := s.inner.NeighSet(neighbour(s.peer, Gateway, hostMAC)); err != nil {
		return fmt.Errorf("name the gateway in the sandbox: %w", err)
	}
	route := &netlink.Route{LinkIndex: s.peer, Gw: Gateway.AsSlice(), Flags: int(netlink.FLAG_ONLINK)}
	if err := s.inner.RouteReplace(route); err != nil {
		return fmt.Errorf("add the default route in the sandbox: %w", err)
	}
	route.Dst, route.Table = hostNet(dockerResolver), unix.RT_TABLE_LOCAL // where it takes precedence over 127.0.0.0/8
	if err := s.inner.RouteReplace(route); err != nil {
		return fmt.Errorf("route %s in the sandbox: %w", dockerResolver, err)
	}
	return nil
}

// dockerResolver is routed to the node, whose rules pass port 53 to the DNS server. A sandbox needs no socket, rules or connection
// tracking for it, and its own programs can still listen on port 53.
var dockerResolver = netip.MustParseAddr(holdfast.DockerResolver)

// link is eth0 in the sandbox.
func (s *sandbox) link() netlink.Link {
	return &netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "eth0", Index: s.peer}}
}

func neighbour(link int, addr netip.Addr, mac net.HardwareAddr) *netlink.Neigh {
	return &netlink.Neigh{LinkIndex: link, State: netlink.NUD_PERMANENT, IP: addr.AsSlice(), HardwareAddr: mac}
}

// findSandboxes discovers a previous agent's veths and the addresses routed to them.
func (n *Network) findSandboxes() error {
	links, err := dump(n.nl.LinkList)
	if err != nil {
		return fmt.Errorf("list links: %w", err)
	}
	byIndex := map[int]*sandbox{}
	for _, l := range links {
		if name := l.Attrs().Name; strings.HasPrefix(name, n.cfg.Prefix) {
			s := &sandbox{name: name, host: l.Attrs().Index, mtu: l.Attrs().MTU}
			for word := range strings.FieldsSeq(l.Attrs().Alias) { // see recordAddrs
				if addr, err := netip.ParseAddr(word); err == nil {
					s.addrs = append(s.addrs, addr)
				}
			}
			byIndex[s.host] = s
			n.sandboxes[foundKey(name)] = s
		}
	}
	routes, err := dump(func() ([]netlink.Route, error) { return n.nl.RouteList(nil, netlink.FAMILY_V4) })
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	for _, r := range routes {
		s := byIndex[r.LinkIndex]
		if s == nil || r.Dst == nil {
			continue
		}
		if addr, ok := netip.AddrFromSlice(r.Dst.IP.To4()); ok && !slices.Contains(s.addrs, addr) {
			s.addrs = append(s.addrs, addr)
		}
	}
	return nil
}

// recordAddrs writes the sandbox's addresses to its link's alias, as many as fit. The next agent finds them there even if the routes
// were flushed meanwhile.
func (n *Network) recordAddrs(s *sandbox) error {
	const most = 15 // an alias has 255 bytes
	var alias string
	for _, addr := range s.addrs[:min(len(s.addrs), most)] {
		alias += addr.String() + " "
	}
	if err := n.nl.LinkSetAlias(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: s.host}}, alias); err != nil {
		return fmt.Errorf("set the alias of %s: %w", s.name, err)
	}
	return nil
}

// foundKey is the key of a sandbox whose ID is not known yet, only its link's name.
func foundKey(link string) string { return "\x00" + link }

// sandboxLocked returns the state of sandboxID, or nil.
func (n *Network) sandboxLocked(sandboxID string) *sandbox {
	if s := n.sandboxes[sandboxID]; s != nil {
		return s
	}
	key := foundKey(n.linkName(sandboxID))
	s := n.sandboxes[key]
	if s != nil {
		delete(n.sandboxes, key)
		n.sandboxes[sandboxID] = s
	}
	return s
}
