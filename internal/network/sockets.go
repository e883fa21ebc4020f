package network

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// connection is a TCP connection as one of its sockets sees it.
type connection struct{ local, remote netip.AddrPort }

// socketID is struct inet_diag_sockid of sock_diag(7): two ports, two addresses, an interface and a cookie.
type socketID [48]byte

func (id socketID) connection(family byte) connection {
	end := func(port, addr []byte) netip.AddrPort {
		a := netip.AddrFrom16([16]byte(addr)).Unmap()
		if family == unix.AF_INET {
			a = netip.AddrFrom4([4]byte(addr))
		}
		return netip.AddrPortFrom(a, binary.BigEndian.Uint16(port))
	}
	return connection{end(id[0:], id[4:]), end(id[2:], id[20:])}
}

// abortSockets aborts the sockets of the given connections in the calling thread's namespace, as `ss --kill` does. Their
// programs get ECONNABORTED.
//
// It names each socket by its cookie. The library's SocketDestroy names only addresses, and so destroys the listening
// socket if the connection has just ended.
func abortSockets(broken map[connection]bool) error {
	conn, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err != nil {
		return fmt.Errorf("open sock_diag: %w", err)
	}
	defer func() { _ = conn.Close() }()
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} { // dual-stack sockets are listed under IPv6
		sockets, err := conn.Execute(diagRequest(unix.SOCK_DIAG_BY_FAMILY, netlink.Dump, family, socketID{}))
		if err != nil {
			return fmt.Errorf("list sockets: %w", err)
		}
		for _, s := range sockets {
			const stateAt, idAt, inodeAt = 1, 4, 68 // in struct inet_diag_msg
			if len(s.Data) < inodeAt+4 {
				continue
			}
			id := socketID(s.Data[idAt:])
			// No program waits on an orphaned socket, and older kernels refuse to abort it.
			orphan := s.Data[stateAt] == unix.BPF_TCP_FIN_WAIT2 && binary.NativeEndian.Uint32(s.Data[inodeAt:]) == 0
			if orphan || !broken[id.connection(family)] {
				continue
			}
			_, err := conn.Execute(diagRequest(unix.SOCK_DESTROY, netlink.Acknowledge, family, id))
			if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ESTALE) {
				return fmt.Errorf("abort socket (the kernel needs CONFIG_INET_DIAG_DESTROY): %w", err)
			}
		}
	}
	return nil
}

// diagRequest returns a struct inet_diag_req_v2 for TCP sockets on which a program may be waiting.
func diagRequest(kind netlink.HeaderType, flags netlink.HeaderFlags, family byte, id socketID) netlink.Message {
	const states = 1<<unix.BPF_TCP_ESTABLISHED | 1<<unix.BPF_TCP_SYN_SENT | 1<<unix.BPF_TCP_FIN_WAIT1 |
		1<<unix.BPF_TCP_FIN_WAIT2 | 1<<unix.BPF_TCP_CLOSE_WAIT
	data := binary.NativeEndian.AppendUint32([]byte{family, unix.IPPROTO_TCP, 0, 0}, states)
	return netlink.Message{Header: netlink.Header{Type: kind, Flags: netlink.Request | flags}, Data: append(data, id[:]...)}
}
