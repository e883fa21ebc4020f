package netlab

import (
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"
)

// Segment is an Ethernet segment that nodes attach to. It is a bridge on a separate hub node, so a
// test can filter traffic between any two nodes without changing them.
type Segment struct {
	T      TB
	Prefix netip.Prefix
	Nodes  []*Node

	hub    *Node
	mu     sync.Mutex
	faults map[cable]string // nftables action for each direction
	slow   []string         // rate-limited ports
}

// cable is one direction between two hub ports. An empty port matches any.
type cable struct{ from, to string }

// link is a node's attachment to a segment. It is recreated after a reboot.
type link struct {
	segment *Segment
	device  string
	addr    netip.Prefix
	port    string // at the hub
}

// Cluster boots n nodes, named n1, n2 and so on, on one segment. The caller starts the agents. It waits while other tests
// have a cluster for each core.
func Cluster(t TB, n int) *Segment {
	t.Helper()
	return ClusterOn(t, netip.MustParsePrefix("192.168.77.0/24"), n)
}

// ClusterOn is like Cluster, with addresses from prefix.
func ClusterOn(t TB, prefix netip.Prefix, n int) *Segment {
	t.Helper()
	reserveCore(t)
	s := NewSegment(t, prefix)
	for i := range n {
		s.Attach(New(t, fmt.Sprintf("n%d", i+1)))
	}
	return s
}

// NewSegment creates an empty segment. Nodes get addresses from prefix in the order they attach.
func NewSegment(t TB, prefix netip.Prefix) *Segment {
	t.Helper()
	s := &Segment{T: t, Prefix: prefix, hub: New(t, "hub"), faults: map[cable]string{}}
	s.hub.must("ip", "link", "add", "br0", "type", "bridge")
	s.hub.must("ip", "link", "set", "br0", "up")
	return s
}

// Attach plugs a node in and gives it the segment's next address. A node may be on several segments.
func (s *Segment) Attach(n *Node) {
	n.T.Helper()
	addr := s.nextAddress()
	s.Nodes = append(s.Nodes, n)
	l := link{segment: s, device: fmt.Sprintf("eth%d", len(n.links)), addr: netip.PrefixFrom(addr, s.Prefix.Bits()), port: fmt.Sprintf("port%d", len(s.Nodes))}
	n.links = append(n.links, l)
	n.plug(l)
}

func (s *Segment) nextAddress() netip.Addr {
	addr := s.Prefix.Addr()
	for range len(s.Nodes) + 1 {
		addr = addr.Next()
	}
	return addr
}

// AttachHost attaches the host to the segment, with the given device name and address, until the
// test or program ends. Tests run in parallel, so each caller needs its own prefix.
func (s *Segment) AttachHost(device string, addr netip.Addr) {
	s.T.Helper()
	hub := fmt.Sprint(s.hub.init.Process.Pid)
	s.hostMust("link", "add", device, "type", "veth", "peer", "name", "host", "netns", hub)
	s.T.Cleanup(func() {
		exec.Command("ip", "link", "del", device).Run() //nolint:errcheck // it goes with the hub's namespace at the latest
	})
	s.hub.must("ip", "link", "set", "host", "master", "br0", "up")
	s.hostMust("addr", "add", netip.PrefixFrom(addr, s.Prefix.Bits()).String(), "dev", device)
	s.hostMust("link", "set", device, "up")
}

func (s *Segment) hostMust(args ...string) {
	s.T.Helper()
	if out, err := exec.Command("ip", args...).CombinedOutput(); err != nil {
		s.T.Fatalf("ip %s: %v: %s", strings.Join(args, " "), err, out)
	}
}

// plug creates the veth pair. Its MAC address is stable across reboots, so neighbour caches stay
// valid.
func (n *Node) plug(l link) {
	n.T.Helper()
	b := l.addr.Addr().As4()
	mac := fmt.Sprintf("02:00:%02x:%02x:%02x:%02x", b[0], b[1], b[2], b[3])
	node, hub := fmt.Sprint(n.init.Process.Pid), fmt.Sprint(l.segment.hub.init.Process.Pid)
	// After a power cut, the kernel removes the old veth pair asynchronously.
	l.segment.hub.Command("ip", "link", "del", l.port).Run() //nolint:errcheck // mostly there is none
	// Enter only the node's network namespace. The hub's process is not visible in the node's PID
	// namespace.
	cmd := exec.Command("nsenter", "-t", node, "-n", "--", "ip", "link", "add", l.device, "address", mac, "type", "veth", "peer", "name", l.port, "netns", hub)
	if out, err := cmd.CombinedOutput(); err != nil {
		n.T.Fatalf("plug %s in: %v: %s", n.Name, err, out)
	}
	l.segment.hub.must("ip", "link", "set", l.port, "master", "br0", "up")
	n.must("ip", "addr", "add", l.addr.String(), "dev", l.device)
	n.must("ip", "link", "set", l.device, "up")
}

// unplug detaches the link's port from the bridge, which stops all its traffic.
func (l link) unplug() {
	if hub := l.segment.hub; hub.init != nil {
		hub.Command("ip", "link", "set", l.port, "nomaster").Run() //nolint:errcheck // a port that is gone passes nothing either
	}
}

// Address returns the node's address on its first segment.
func (n *Node) Address() netip.Addr {
	n.T.Helper()
	if len(n.links) == 0 {
		n.T.Fatalf("node %s is on no segment", n.Name)
	}
	return n.links[0].addr.Addr()
}

// Cut drops packets in one direction, from the first node to the second.
func (s *Segment) Cut(from, to *Node) {
	s.T.Helper()
	s.fault(cable{s.port(from), s.port(to)}, "drop")
}

// Isolate drops all packets to and from a node.
func (s *Segment) Isolate(n *Node) {
	s.T.Helper()
	s.fault(cable{from: s.port(n)}, "drop")
	s.fault(cable{to: s.port(n)}, "drop")
}

// Lose randomly drops the given percentage of packets to and from a node.
func (s *Segment) Lose(percent int, n *Node) {
	s.T.Helper()
	verdict := fmt.Sprintf("numgen random mod 100 < %d drop", percent)
	s.fault(cable{from: s.port(n)}, verdict)
	s.fault(cable{to: s.port(n)}, verdict)
}

// Slow limits the rate of traffic to a node. rate uses tc syntax. Excess packets queue for up to
// 200 ms.
func (s *Segment) Slow(n *Node, rate string) {
	s.T.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	port := s.port(n)
	s.hub.must("tc", "qdisc", "replace", "dev", port, "root", "tbf", "rate", rate, "burst", "32k", "latency", "200ms")
	s.slow = append(s.slow, port)
}

// Heal removes all network faults and returns the time at which it did.
func (s *Segment) Heal() time.Time {
	s.T.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, port := range s.slow {
		s.hub.Command("tc", "qdisc", "del", "dev", port, "root").Run() //nolint:errcheck // gone with a node that lost its power
	}
	s.slow = nil
	clear(s.faults)
	s.applyLocked()
	return time.Now()
}

func (s *Segment) port(n *Node) string {
	s.T.Helper()
	i := slices.IndexFunc(n.links, func(l link) bool { return l.segment == s })
	if i < 0 {
		s.T.Fatalf("node %s is not on segment %s", n.Name, s.Prefix)
	}
	return n.links[i].port
}

func (s *Segment) fault(c cable, verdict string) {
	s.T.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults[c] = verdict
	s.applyLocked()
}

// applyLocked replaces all rules of the hub in one transaction.
func (s *Segment) applyLocked() {
	s.T.Helper()
	rules := []string{"table bridge faults", "delete table bridge faults", "table bridge faults {", s.containersChain(), "chain forwarded {", "type filter hook forward priority 0;"}
	for c, verdict := range s.faults {
		rule := verdict
		if c.to != "" {
			rule = fmt.Sprintf("oifname %q %s", c.to, rule)
		}
		if c.from != "" {
			rule = fmt.Sprintf("iifname %q %s", c.from, rule)
		}
		rules = append(rules, rule)
	}
	cmd := s.hub.Command("nft", "-f", "-")
	cmd.Stdin = strings.NewReader(strings.Join(rules, "\n") + "\n}\n}\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		s.T.Fatalf("set faults of segment %s: %v: %s", s.Prefix, err, out)
	}
}
