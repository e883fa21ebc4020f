// Package sockdiag aborts TCP sockets through sock_diag(7).
//
// May import only sys/nsenter and libraries.
package sockdiag

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"

	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/nsenter"
)

// Conn is a TCP connection as one of its sockets sees it.
type Conn struct{ Local, Remote netip.AddrPort }

// socketID is struct inet_diag_sockid of sock_diag(7): two ports, two addresses, an interface and a cookie.
type socketID [48]byte

func (id socketID) connection(family byte) Conn {
	end := func(port, addr []byte) netip.AddrPort {
		a := netip.AddrFrom16([16]byte(addr)).Unmap()
		if family == unix.AF_INET {
			a = netip.AddrFrom4([4]byte(addr))
		}
		return netip.AddrPortFrom(a, binary.BigEndian.Uint16(port))
	}
	return Conn{end(id[0:], id[4:]), end(id[2:], id[20:])}
}

// Abort aborts the sockets of conns in the network namespace at path, as `ss --kill` does. Their programs get ECONNABORTED. It is not an
// error if the namespace is gone.
func Abort(path string, conns []Conn) error {
	ns, err := netns.GetFromPath(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("open %s: %w", path, err)
	}
	defer ns.Close()
	broken := map[Conn]bool{}
	for _, c := range conns {
		broken[c] = true
	}
	return nsenter.Net(ns, func() error { return abortSockets(broken) })
}

// abortSockets names each socket by its cookie. The library's SocketDestroy names only addresses, and so destroys the listening
// socket if the connection has just ended.
func abortSockets(broken map[Conn]bool) error {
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
