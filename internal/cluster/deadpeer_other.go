//go:build !linux

package cluster

import "net"

// closeOnDeadPeer returns conn unchanged. Clients on other systems detect a dead peer by keepalives
// and their own retransmission limit.
func closeOnDeadPeer(conn net.Conn) net.Conn { return conn }

// requireReader does nothing: only nodes open streams, and they run Linux.
func requireReader(net.Conn) error { return nil }
