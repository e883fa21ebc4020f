//go:build !linux

package cluster

import "syscall"

// setUserTimeout is nil because only Linux has TCP_USER_TIMEOUT. Other systems detect a dead peer
// by keepalives and their own retransmission limit.
var setUserTimeout func(network, address string, c syscall.RawConn) error
