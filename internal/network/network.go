package network

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/holdfast/holdfast/internal/sys/sockdiag"
)

// Gateway is the node's address on each replica's link: its default route, its DNS server, and the source of what the
// node itself sends to replicas.
var Gateway = netip.AddrFrom4([4]byte{169, 254, 1, 1})

// DNSPort is the UDP and TCP port at Gateway on which the node's DNS server must listen. Replicas
// query port 53, which is redirected because other servers on the node may use it.
const DNSPort = 7353

// Config configures a node's network. The zero value is valid.
type Config struct {
	Table   string       // name of the nft table; default "holdfast"
	Prefix  string       // of the veths' names on the node, at most 4 bytes; default "hfv-"
	MTU     int          // of replicas' links; default: that of the default route, else 1500
	Log     *slog.Logger // default slog.Default()
	KeyFile string       // holds WireGuard's private key; see PublicKey
	Tunnel  string       // name of WireGuard's link; default "hf-wg"
	// StartTunnel, if set, starts a process that runs wireguard.Serve and outlives this one. It is
	// for kernels without WireGuard.
	StartTunnel func(link string, mtu int) error
	// AbortInVM, if set, is told of each sandbox's connections to a dead node. A virtual machine's sockets are not in the namespace at
	// netnsPath, so only its guest can abort them. It must not block.
	AbortInVM func(netnsPath string, conns []sockdiag.Conn)

	reapAfter time.Duration // default reapAfter
	noResync  bool          // the test calls restore or resync
	firewalld string        // default firewalldDir
}

const (
	defaultTable  = "holdfast"
	defaultPrefix = "hfv-"
)

// Network is this node's part of the cluster's network. Safe for concurrent use.
type Network struct {
	cfg Config
	nl  *netlink.Handle
	lo  int // index of lo

	mu        sync.Mutex // guards sandboxes
	sandboxes map[string]*sandbox

	taken   atomic.Pointer[[]HostPort] // host ports used by other programs at the last Apply
	failure atomic.Pointer[failure]    // nil if the last repair succeeded
	watcher *watcher

	applyMu sync.Mutex // one Apply at a time; guards the rest
	rules   ruleset
	ports   portHolder
	tunnels tunnels
	table   *Table     // last applied or attempted
	reset   Table      // the last one for which connections to lost nodes were reset
	last    *flowRules // of the last applied table; nil if flows have not been scanned

	reap   chan released // veths to delete if they outlive their sandbox
	closed chan struct{}
	wg     sync.WaitGroup
}

// Open prepares this node. It enables IPv4 forwarding, adds Gateway to lo, creates the nftables
// table unless a previous agent left one, and finds existing veths. It leaves other programs' rules
// and links alone.
func Open(cfg Config) (*Network, error) {
	cfg.Table = cmp.Or(cfg.Table, defaultTable)
	cfg.Prefix = cmp.Or(cfg.Prefix, defaultPrefix)
	cfg.Tunnel = cmp.Or(cfg.Tunnel, defaultTunnel)
	cfg.reapAfter = cmp.Or(cfg.reapAfter, reapAfter)
	cfg.firewalld = cmp.Or(cfg.firewalld, firewalldDir)
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	nl, err := netlink.NewHandle()
	if err != nil {
		return nil, fmt.Errorf("open network: %w", err)
	}
	n := &Network{cfg: cfg, nl: nl, sandboxes: map[string]*sandbox{}, reap: make(chan released, 4096), closed: make(chan struct{})}
	if err := n.open(); err != nil {
		nl.Close()
		return nil, fmt.Errorf("open network: %w", err)
	}
	n.wg.Go(n.reapLoop)
	n.wg.Go(n.watcher.run)
	if !cfg.noResync {
		n.wg.Go(n.resync)
	}
	return n, nil
}

func (n *Network) open() error {
	lo, err := n.nl.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("find lo: %w", err)
	}
	n.lo = lo.Attrs().Index
	if err := n.prepareNode(); err != nil {
		return err
	}
	if n.cfg.MTU == 0 {
		n.cfg.MTU = n.defaultMTU()
	}
	if err := n.passFirewalls(); err != nil {
		return err
	}
	if err := n.findSandboxes(); err != nil {
		return err
	}
	n.ports = portHolder{held: map[portKey]io.Closer{}}
	n.rules = ruleset{table: n.cfg.Table, prefix: n.cfg.Prefix}
	if err := n.rules.ensure(); err != nil {
		return err
	}
	n.watcher, err = watch()
	return err
}

// Close releases the Network's handles. It leaves the kernel's state unchanged, so replicas keep
// running.
func (n *Network) Close() error {
	close(n.closed)
	n.watcher.socket.Close()
	n.wg.Wait()
	n.applyMu.Lock()
	n.ports.close()
	n.applyMu.Unlock()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range n.sandboxes {
		s.close()
	}
	n.nl.Close()
	return nil
}

// prepareNode sets what the node needs whatever its table is. The kernel reports no change if all is in place.
func (n *Network) prepareNode() error {
	for _, most := range []string{"net/core/rmem_max", "net/core/wmem_max"} {
		raiseSysctl(most, socketBuffer)
	}
	lo := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo", Index: n.lo}}
	if err := n.nl.LinkSetUp(lo); err != nil {
		return fmt.Errorf("set lo up: %w", err)
	}
	addr := &netlink.Addr{IPNet: hostNet(Gateway), Scope: int(netlink.SCOPE_UNIVERSE)}
	if err := n.nl.AddrAdd(lo, addr); err != nil && !errors.Is(err, os.ErrExist) {
		return fmt.Errorf("add %s to lo: %w", Gateway, err)
	}
	return setSysctl("net/ipv4/ip_forward", "1")
}

// defaultMTU returns the MTU of the default route's link, so that replica traffic is not
// fragmented.
func (n *Network) defaultMTU() int {
	routes, err := n.nl.RouteGet(net.IPv4(192, 0, 2, 1))
	if err != nil || len(routes) == 0 {
		return 1500
	}
	link, err := n.nl.LinkByIndex(routes[0].LinkIndex)
	if err != nil || link.Attrs().Index == n.lo {
		return 1500
	}
	return link.Attrs().MTU
}

// setSysctl writes value unless it is already set, so that a preconfigured read-only /proc/sys
// works.
func setSysctl(key, value string) error {
	path := "/proc/sys/" + key
	if old, err := os.ReadFile(path); err == nil && string(old) == value+"\n" {
		return nil
	}
	if err := os.WriteFile(path, []byte(value), 0o644); err != nil {
		return fmt.Errorf("set sysctl %s to %s: %w", key, value, err)
	}
	return nil
}

// socketBuffer is the buffer size that gateways request for UDP sockets shared by many clients.
// Gateways are not root, so they cannot exceed the node's limit, which is usually 208 KiB.
const socketBuffer = 4 << 20

// raiseSysctl raises a numeric sysctl to least. Failure only affects performance, and is ignored.
func raiseSysctl(key string, least int) {
	old, err := os.ReadFile("/proc/sys/" + key)
	if err != nil {
		return // not in the host's network namespace
	}
	if now, err := strconv.Atoi(strings.TrimSpace(string(old))); err == nil && now < least {
		_ = setSysctl(key, strconv.Itoa(least))
	}
}

// setOptionalSysctl is setSysctl for a key that kernels without the feature lack.
func setOptionalSysctl(key, value string) error {
	if err := setSysctl(key, value); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// sysctl is a setting of a link. Its key is missing if the kernel lacks the feature, or the link is gone.
type sysctl struct{ key, value string }

// linkSysctls returns the settings of all our links. They disable IPv6, which would bypass all rules, and leave source address checks
// to the rules.
func linkSysctls(name string) []sysctl {
	return []sysctl{
		{"net/ipv6/conf/" + name + "/disable_ipv6", "1"},
		{"net/ipv4/conf/" + name + "/rp_filter", "0"},
		{"net/ipv4/conf/" + name + "/forwarding", "1"},
	}
}

func setSysctls(all []sysctl) (err error) {
	for _, s := range all {
		err = errors.Join(err, setOptionalSysctl(s.key, s.value))
	}
	return err
}

func hasSysctls(all []sysctl) bool {
	return !slices.ContainsFunc(all, func(s sysctl) bool {
		text, err := os.ReadFile("/proc/sys/" + s.key)
		return err == nil && string(text) != s.value+"\n"
	})
}

func hostNet(a netip.Addr) *net.IPNet {
	return &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}
}

func ipNet(p netip.Prefix) *net.IPNet {
	p = p.Masked()
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}
