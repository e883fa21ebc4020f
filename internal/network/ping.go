package network

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/network/ipam"
)

// pinger is a non-blocking raw socket that pings addresses in ipam.Nodes.
type pinger int

func openPinger() (pinger, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.IPPROTO_ICMP)
	if err != nil {
		return 0, err
	}
	// Only packets from nodes are queued. Otherwise anyone could fill the queue, and displace the answers.
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 12}, // the source address
		{Code: unix.BPF_ALU | unix.BPF_AND | unix.BPF_K, K: ^uint32(0) << (32 - ipam.Nodes.Bits())},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: binary.BigEndian.Uint32(ipam.Nodes.Addr().AsSlice()), Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 64},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},
	}
	if err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}); err != nil {
		unix.Close(fd)
		return 0, err
	}
	return pinger(fd), nil
}

func (p pinger) close() { unix.Close(int(p)) }

// ping sends an echo request. One that cannot be sent is lost like any other.
func (p pinger) ping(to netip.Addr) {
	request := []byte{8, 0, 0xaf, 0xb9, 'H', 'F', 0, 0} // type, code, checksum, identifier, sequence number
	_ = unix.Sendto(int(p), request, 0, &unix.SockaddrInet4{Addr: to.As4()})
}

// answered returns the senders of the echo replies that arrived since its last call.
func (p pinger) answered() map[netip.Addr]bool {
	senders := map[netip.Addr]bool{}
	packet := make([]byte, 64)
	for range 4096 { // more than the queue holds, but a flood must not keep it here
		size, err := unix.Read(int(p), packet)
		if err != nil {
			break
		}
		if header := int(packet[0]&0xf) * 4; size > header && packet[header] == 0 {
			senders[netip.AddrFrom4([4]byte(packet[12:]))] = true
		}
	}
	return senders
}
