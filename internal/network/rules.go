package network

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// schema is the version of the table's layout. A table with another version is replaced entirely,
// in one transaction. Increment it with every change to chains, rules or sets.
const schema = "schema_12"

const protoVRRP = 112 // IP protocol number

// Names of sets.
const (
	setSubnets = "subnets" // of all networks
	setOpen    = "open"    // of networks that are not internal
	setPeers   = "peers"   // subnet . subnet of each network: the pairs that may communicate
	setAwaited = "awaited" // addresses of services that will have a ready replica soon
	setSelf    = "self"    // address . address of each local replica: hairpin flows
	setNodes   = "nodes"   // other nodes' addresses in the cluster's network
	setTunnels = "tunnels" // protocol . port of the tunnels between nodes
	setHosts   = "hosts"   // underlay addresses of the nodes that use those tunnels
	setOrigins = "origins" // MAC . address: the node link that each replica's packets must come from
)

// plainSets are the table's sets, except those of the balancers.
var plainSets = []nftables.Set{
	{Name: setSubnets, KeyType: nftables.TypeIPAddr, Interval: true},
	{Name: setOpen, KeyType: nftables.TypeIPAddr, Interval: true},
	{Name: setPeers, KeyType: concat(nftables.TypeIPAddr, nftables.TypeIPAddr), Concatenation: true, Interval: true},
	{Name: setAwaited, KeyType: nftables.TypeIPAddr},
	{Name: setSelf, KeyType: concat(nftables.TypeIPAddr, nftables.TypeIPAddr), Concatenation: true},
	{Name: setNodes, KeyType: nftables.TypeIPAddr},
	{Name: setTunnels, KeyType: concat(nftables.TypeInetProto, nftables.TypeInetService), Concatenation: true},
	{Name: setHosts, KeyType: nftables.TypeIPAddr},
	{Name: setOrigins, KeyType: concat(nftables.TypeEtherAddr, nftables.TypeIPAddr), Concatenation: true},
}

// balancer distributes flows over targets. The verdict map <name> sends a flow's key to the chain
// for that key's number of targets. The chain draws a random index and looks the target up in the
// map <name>_to. Changing targets therefore changes only elements, and rules are added only for a
// new number of targets.
type balancer struct {
	name     string
	keys     []nftables.SetDatatype
	fields   []load
	withPort bool
}

var (
	vips      = balancer{"vip", []nftables.SetDatatype{nftables.TypeIPAddr}, []load{daddr}, false}
	anyPorts  = balancer{"port", []nftables.SetDatatype{nftables.TypeInetProto, nftables.TypeInetService}, []load{l4proto, dport}, true}
	addrPorts = balancer{
		"addrport",
		[]nftables.SetDatatype{nftables.TypeIPAddr, nftables.TypeInetProto, nftables.TypeInetService},
		[]load{daddr, l4proto, dport},
		true,
	}
	balancers = []balancer{vips, anyPorts, addrPorts}
)

func (b balancer) targets() string { return b.name + "_to" }

func (b balancer) sets() []nftables.Set {
	data := nftables.TypeIPAddr
	if b.withPort {
		data = concat(nftables.TypeIPAddr, nftables.TypeInetService)
	}
	return []nftables.Set{
		{Name: b.name, IsMap: true, KeyType: concat(b.keys...), DataType: nftables.TypeVerdict, Concatenation: len(b.keys) > 1},
		{Name: b.targets(), IsMap: true, KeyType: concat(append(slices.Clone(b.keys), nftables.TypeMark)...), DataType: data, Concatenation: true},
	}
}

// rules returns the rules of the chain for n targets. The second rule catches a packet that entered
// the chain just before its target was removed, since target 0 exists as long as any does.
func (b balancer) rules(n int) [][]expr.Any {
	return [][]expr.Any{
		dnatTo(b.targets(), b.withPort, append(slices.Clone(b.fields), oneOf(n))...),
		dnatTo(b.targets(), b.withPort, append(slices.Clone(b.fields), oneOf(1))...),
	}
}

func concat(types ...nftables.SetDatatype) nftables.SetDatatype {
	if len(types) == 1 {
		return types[0]
	}
	return nftables.MustConcatSetType(types...)
}

func allSets() []nftables.Set {
	sets := slices.Clone(plainSets)
	for _, b := range balancers {
		sets = append(sets, b.sets()...)
	}
	return sets
}

// chain is one static chain and its rules.
type chain struct {
	name     string
	kind     nftables.ChainType // "" for a regular chain
	hook     *nftables.ChainHook
	priority int32
	rules    [][]expr.Any
}

func rule(parts ...[]expr.Any) []expr.Any { return slices.Concat(parts...) }

// staticChains returns all chains except the balancers'. prefix is the veths' name prefix.
func staticChains(prefix string) []chain {
	fromReplica, toReplica := eq(iifname, []byte(prefix)), eq(oifname, []byte(prefix))
	notFromReplica, toElsewhere := neq(iifname, []byte(prefix)), neq(oifname, []byte(prefix))
	notLo := neq(iifname, []byte("lo\x00"))
	return []chain{
		{name: schema},
		{name: "raw", kind: nftables.ChainTypeFilter, hook: nftables.ChainHookPrerouting, priority: -300, rules: [][]expr.Any{
			rule(fromReplica, isSpoofed(), drop()),
			rule(fromReplica, isAddr(daddr, dockerResolver), isPort(53), accept()),
			rule(fromReplica, isLoopback(daddr), drop()),
			rule(fromReplica, isProto(protoVRRP), notIn(setSubnets, daddr), drop()), // masqueraded, it could take a floating IP down
			// VXLAN trusts a node's address. Masquerading would give it to a replica's packets, and a gateway to a replica's replies.
			rule(fromReplica, in(setTunnels, l4proto, dport), notIn(setSubnets, daddr), drop()),
			rule(in(setTunnels, l4proto, sport), in(setHosts, saddr), drop()),
			rule(eq(iifname, []byte(vxlanLink+"\x00")), notFrom(setOrigins), drop()), // the link outlives its last peer
			rule(notFromReplica, notLo, in(setSubnets, saddr), isSpoofed(), drop()),  // reverse path check
			rule(notFromReplica, notLo, in(setSubnets, saddr), notFrom(setOrigins), drop()),
		}},
		{name: "dstnat", kind: nftables.ChainTypeNAT, hook: nftables.ChainHookPrerouting, priority: -100, rules: [][]expr.Any{
			rule(fromReplica, isAddr(daddr, Gateway), isPort(53), dnatToAddr(netip.AddrPortFrom(Gateway, DNSPort))),
			rule(fromReplica, isAddr(daddr, dockerResolver), isPort(53), dnatToAddr(netip.AddrPortFrom(Gateway, DNSPort))),
			rule(in(setPeers, saddr, daddr), verdictOf(vips.name, daddr)),
			rule(in(setPeers, saddr, daddr), in(setAwaited, daddr), drop()), // the client retransmits
			rule(isLocal(), jump("published")),
		}},
		{name: "output", kind: nftables.ChainTypeNAT, hook: nftables.ChainHookOutput, priority: -100, rules: [][]expr.Any{
			rule(isLocal(), jump("published")),
		}},
		{name: "published", rules: [][]expr.Any{
			rule(verdictOf(addrPorts.name, addrPorts.fields...)),
			rule(verdictOf(anyPorts.name, anyPorts.fields...)),
		}},
		{name: "forward", kind: nftables.ChainTypeFilter, hook: nftables.ChainHookForward, priority: 0, rules: [][]expr.Any{
			rule(fromReplica, jump("judge")),
			rule(toReplica, jump("judge")),
		}},
		{name: "judge", rules: [][]expr.Any{
			rule(isLoopback(saddr), drop()), // sandboxes would accept it: see dockerResolver
			rule(isKnown(), accept()),
			rule(isInvalid(), drop()),
			rule(in(setPeers, saddr, daddr), accept()),
			rule(toReplica, in(setNodes, saddr), accept()),
			rule(isRedirected(), accept()), // a published port, since VIPs are only for peers
			rule(toReplica, refuse()),
			rule(in(setOpen, saddr), accept()),
			rule(refuse()),
		}},
		{name: "input", kind: nftables.ChainTypeFilter, hook: nftables.ChainHookInput, priority: 0, rules: [][]expr.Any{
			rule(in(setTunnels, l4proto, dport), notIn(setHosts, saddr), drop()), // here, it covers broadcasts too
			rule(fromReplica, jump("node")),
		}},
		{name: "node", rules: [][]expr.Any{
			rule(isAddr(daddr, dockerResolver), drop()), // it escaped translation, as invalid packets do
			rule(isKnown(), accept()),
			rule(isAddr(daddr, Gateway), isProto(unix.IPPROTO_UDP), isPort(DNSPort), accept()),
			rule(isAddr(daddr, Gateway), isProto(unix.IPPROTO_TCP), isPort(DNSPort), accept()),
			rule(isAddr(daddr, Gateway), isProto(unix.IPPROTO_TCP), isPort(holdfast.SessionPort), accept()),
			rule(isAddr(daddr, Gateway), isProto(unix.IPPROTO_TCP), isPort(holdfast.OwnedPort), accept()),
			rule(isProto(unix.IPPROTO_ICMP), accept()),
			rule(in(setOpen, saddr), accept()),
			rule(refuse()),
		}},
		{name: "reply", kind: nftables.ChainTypeFilter, hook: nftables.ChainHookOutput, priority: 0, rules: [][]expr.Any{
			// Drop "port unreachable" while the DNS server restarts, so that resolvers retry
			// instead of failing.
			rule(toReplica, isAddr(saddr, Gateway), isPortUnreachable(DNSPort), drop()),
		}},
		{name: "srcnat", kind: nftables.ChainTypeNAT, hook: nftables.ChainHookPostrouting, priority: 100, rules: [][]expr.Any{
			rule(toReplica, isLoopback(saddr), snatTo(Gateway)),
			rule(toReplica, in(setSelf, saddr, daddr), snatTo(Gateway)),
			rule(toReplica, isForClient(), isLoopback(priority), accept()), // no client may appear to be inside the sandbox
			rule(toReplica, hasClientOption(), isLoopback(clientOption), accept()),
			rule(toReplica, isForClient(), notIn(setSubnets, priority), snatToClient(priority)), // a replica must not see itself as the client
			rule(toReplica, in(setNodes, saddr), hasClientOption(), notIn(setSubnets, clientOption), snatToClient(clientOption)),
			rule(toElsewhere, in(setOpen, saddr), notIn(setSubnets, daddr), masquerade()),
		}},
	}
}
