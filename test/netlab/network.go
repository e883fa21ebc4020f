package netlab

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
)

// The faults in this file damage a node's kernel state, as an operator's tools do. The lab restores only what the machine's own
// network manager would. The agent must repair the rest, so their Mend does nothing.

// FlapLink takes eth0 down for 0.2 s. The kernel deletes all routes through it.
func (n *Node) FlapLink() {
	n.T.Helper()
	n.reconfigure("ip link set eth0 down; sleep 0.2; ip link set eth0 up")
}

// FlushRoutes deletes all routes of the main table.
func (n *Node) FlushRoutes() {
	n.T.Helper()
	n.reconfigure("ip -4 route flush table main")
}

// FlushAddresses deletes all IPv4 addresses. The kernel deletes the routes that depend on them.
func (n *Node) FlushAddresses() {
	n.T.Helper()
	n.reconfigure("ip -4 address flush to 0.0.0.0/0")
}

// reconfigure runs script, and then restores the machine's own addresses and its routes through routers.
func (n *Node) reconfigure(script string) {
	n.T.Helper()
	lines := []string{script, "ip address replace 127.0.0.1/8 dev lo"}
	for _, l := range n.links {
		lines = append(lines,
			fmt.Sprintf("ip address replace %s dev %s", l.addr, l.device),
			fmt.Sprintf("ip route replace %s dev %s proto kernel src %s", l.addr.Masked(), l.device, l.addr.Addr()))
	}
	// A link that goes down loses its IPv6 addresses. Single addresses are floating IPs, which the agent restores.
	for line := range strings.Lines(n.Output("ip", "-6", "-o", "address", "show", "dev", "eth0", "scope", "global")) {
		if f := strings.Fields(line); len(f) > 3 && !strings.HasSuffix(f[3], "/128") {
			lines = append(lines, "ip address replace "+f[3]+" dev eth0 nodad")
		}
	}
	for route := range strings.Lines(n.Output("ip", "-4", "route", "show", "proto", "boot", "scope", "global")) {
		lines = append(lines, "ip route replace "+route)
	}
	n.must("sh", "-ec", strings.Join(lines, "\n"))
}

// FlushNeighbors deletes all neighbor entries, including permanent ones, and the forwarding entries of VXLAN links.
func (n *Node) FlushNeighbors() {
	n.T.Helper()
	// The agent restores entries while they are flushed, which ip reports as an incomplete flush.
	n.must("sh", "-ec", `ip -4 neighbor flush to 0.0.0.0/0 nud all | cat
bridge fdb show | grep ' dst ' | while read -r mac _ link _; do bridge fdb del "$mac" dev "$link" self; done`)
}

// ResetSysctls sets the sysctls that the agent depends on as a hardening script would, on all links.
func (n *Node) ResetSysctls() {
	n.T.Helper()
	// A link may disappear during a loop.
	n.must("sh", "-ec", `cd /proc/sys/net
echo 0 >ipv4/ip_forward
for f in ipv4/conf/*/rp_filter; do echo 1 >"$f" || true; done
for f in ipv4/conf/*/route_localnet ipv6/conf/*/disable_ipv6; do echo 0 >"$f" || true; done`)
}

// FlushFirewall deletes all nftables rules, as a firewall does when it restarts.
func (n *Node) FlushFirewall() {
	n.T.Helper()
	n.must("nft", "flush", "ruleset")
}

// SetMTU sets the MTU of eth0, which is 1500 at first. The node then drops larger frames.
func (n *Node) SetMTU(mtu int) {
	n.T.Helper()
	n.must("ip", "link", "set", "eth0", "mtu", strconv.Itoa(mtu))
}

// BreakContainerNetwork drops the traffic between a node's containers and other nodes, in every network mode, until Heal.
// Heartbeats and the cluster's other ports pass.
func (s *Segment) BreakContainerNetwork(n *Node) {
	s.T.Helper()
	s.fault(cable{from: s.port(n)}, "jump containers")
	s.fault(cable{to: s.port(n)}, "jump containers")
}

// containersChain returns the hub's chain that drops container traffic: tunnels, and packets between addresses outside the segment.
func (s *Segment) containersChain() string {
	return fmt.Sprintf("chain containers {\nudp dport { 7444, 7445 } drop\nip saddr != %[1]s ip daddr != %[1]s drop\n}", s.Prefix)
}

// LinkFlaps calls FlapLink on a node.
func LinkFlaps(s *Segment, r *rand.Rand) Fault {
	return damage(s.one(r), "the link of %s flaps", (*Node).FlapLink)
}

// RoutesFlushed calls FlushRoutes on a node.
func RoutesFlushed(s *Segment, r *rand.Rand) Fault {
	return damage(s.one(r), "the routes of %s are flushed", (*Node).FlushRoutes)
}

// AddressesFlushed calls FlushAddresses on a node.
func AddressesFlushed(s *Segment, r *rand.Rand) Fault {
	return damage(s.one(r), "the addresses of %s are flushed", (*Node).FlushAddresses)
}

// NeighborsFlushed calls FlushNeighbors on a node.
func NeighborsFlushed(s *Segment, r *rand.Rand) Fault {
	return damage(s.one(r), "the neighbors of %s are flushed", (*Node).FlushNeighbors)
}

// SysctlsReset calls ResetSysctls on a node.
func SysctlsReset(s *Segment, r *rand.Rand) Fault {
	return damage(s.one(r), "the sysctls of %s are reset", (*Node).ResetSysctls)
}

// FirewallFlushed calls FlushFirewall on a node.
func FirewallFlushed(s *Segment, r *rand.Rand) Fault {
	return damage(s.one(r), "the firewall of %s is flushed", (*Node).FlushFirewall)
}

func damage(n *Node, format string, do func(*Node)) Fault {
	return Fault{Text: fmt.Sprintf(format, n.Name), Node: n, Break: func() { do(n) }, Mend: func() {}}
}

// MTUChanges lowers a node's MTU, and later restores it.
func MTUChanges(s *Segment, r *rand.Rand) Fault {
	n, mtu := s.one(r), 1380+r.IntN(100)
	return Fault{Text: fmt.Sprintf("the MTU of %s is %d", n.Name, mtu), Node: n, Break: func() { n.SetMTU(mtu) }, Mend: func() { n.SetMTU(1500) }}
}

// ContainerNetworkBreaks calls BreakContainerNetwork on a node.
func ContainerNetworkBreaks(s *Segment, r *rand.Rand) Fault {
	n := s.one(r)
	return Fault{Text: "the container network of " + n.Name + " is broken", Node: n, Break: func() { s.BreakContainerNetwork(n) }, Mend: s.heal}
}
