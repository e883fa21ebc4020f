// Package network assigns addresses to a node's replicas and enforces network isolation.
//
// Each replica has a network namespace with one veth. There is no bridge. The node has a /32 route
// to each replica address, and the replica routes everything through Gateway (169.254.1.1 on the
// node's lo), which is also its DNS server. Packets therefore keep their source address, and all
// pass through the node's rules:
//
//	replica eth0 ── veth hfv-… ─┬─ raw      drop source addresses not routed to this veth
//	                            ├─ dstnat   service VIP → a ready replica; host port → replica
//	                            ├─ forward  allow same network, published ports and egress
//	                            └─ srcnat   masquerade egress from non-internal networks;
//	                                        give gateway traffic its client's address
//
// The rules are static. Only the elements of sets and maps change, in one nftables transaction.
// Network.Apply takes the complete desired state and writes the difference from the kernel's, so it
// is idempotent and safe after any crash. Restarting the agent changes nothing in the kernel. A Network
// repairs what other programs change, and PathCheck verifies that traffic reaches other nodes.
//
// Package dns has the DNS server, which serves the Zone of the same Table from a process that
// outlives the agent. Package ipam allocates addresses. This package works in the network namespace
// of the calling process. It may import only package holdfast, its own subpackages, the helpers in
// internal/sys, and libraries.
package network
