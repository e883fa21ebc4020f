package epoll

import (
	"fmt"
	"iter"
	"net"
	"net/netip"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// BatchSize is how many datagrams a Batch has room for.
	BatchSize = 32
	slotSize  = 64 << 10
	// maxGSOBytes is the maximum payload of one UDP_SEGMENT send.
	maxGSOBytes = 64000
	controlSize = 64 // fits IPV6_PKTINFO and UDP_GRO
)

// Peer is a UDP client's socket address, including its scope, and the local address that it sends
// to.
type Peer struct {
	sa    unix.RawSockaddrInet6 // also holds IPv4; both families start with the same fields
	size  uint32
	local netip.Addr // zero means the socket's own address
}

// Addr returns the peer's address.
func (p *Peer) Addr() netip.AddrPort {
	if p.sa.Family == unix.AF_INET {
		in := (*unix.RawSockaddrInet4)(unsafe.Pointer(&p.sa))
		return netip.AddrPortFrom(netip.AddrFrom4(in.Addr), in.Port<<8|in.Port>>8)
	}
	ip := netip.AddrFrom16(p.sa.Addr)
	if p.sa.Scope_id != 0 {
		ip = ip.WithZone(strconv.FormatUint(uint64(p.sa.Scope_id), 10))
	}
	return netip.AddrPortFrom(ip, p.sa.Port<<8|p.sa.Port>>8)
}

// Local returns the local address that the peer sends to. It is zero if the socket is bound to a
// single address.
func (p *Peer) Local() netip.Addr { return p.local }

// PeerAt returns the Peer with the given Addr and Local.
func PeerAt(addr netip.AddrPort, local netip.Addr) Peer {
	p := Peer{local: local}
	port := addr.Port()<<8 | addr.Port()>>8
	if ip := addr.Addr().Unmap(); ip.Is4() {
		*(*unix.RawSockaddrInet4)(unsafe.Pointer(&p.sa)) = unix.RawSockaddrInet4{Family: unix.AF_INET, Port: port, Addr: ip.As4()}
		p.size = unix.SizeofSockaddrInet4
		return p
	}
	scope, _ := strconv.ParseUint(addr.Addr().Zone(), 10, 32) // 0 if there is no zone
	p.sa = unix.RawSockaddrInet6{Family: unix.AF_INET6, Port: port, Addr: addr.Addr().As16(), Scope_id: uint32(scope)}
	p.size = unix.SizeofSockaddrInet6
	return p
}

// Batch holds datagrams that are received or sent in one system call. Datagrams that the kernel
// coalesced (UDP_GRO) stay together. Consecutive datagrams of one sender and size are sent as one
// message for the kernel to segment (UDP_SEGMENT). Bulk traffic thus passes through the network
// stack once per run instead of once per datagram.
type Batch struct {
	received    [BatchSize]message
	sent        [BatchSize]message
	firsts      [BatchSize + 1]int // index of the first slot of each message in sent
	parts       [BatchSize]unix.Iovec
	peers       [BatchSize]Peer
	segments    [BatchSize]uint16 // GRO segment size; 0 for a single datagram
	recvControl [BatchSize][controlSize]byte
	sendControl [BatchSize][controlSize]byte
	buf         []byte
}

// message is a struct mmsghdr.
type message struct {
	hdr  unix.Msghdr
	size uint32
}

// NewBatch returns an empty Batch. Its buffer uses physical memory only where it has been written.
func NewBatch() *Batch {
	b := &Batch{buf: make([]byte, BatchSize*slotSize)}
	for i := range b.parts {
		b.parts[i].Base = &b.buf[i*slotSize]
		b.received[i].hdr.Name, b.received[i].hdr.Iov = (*byte)(unsafe.Pointer(&b.peers[i].sa)), &b.parts[i]
		b.received[i].hdr.SetIovlen(1)
	}
	return b
}

// Receive reads pending datagrams from fd into the slots starting at index at, which must be less
// than BatchSize. It returns the number of slots filled.
func (b *Batch) Receive(fd int32, at int) (int, syscall.Errno) {
	for i := at; i < BatchSize; i++ {
		b.parts[i].SetLen(slotSize)
		b.received[i].hdr.Namelen = uint32(unsafe.Sizeof(b.peers[i].sa))
		b.received[i].hdr.Control = &b.recvControl[i][0]
		b.received[i].hdr.SetControllen(controlSize)
	}
	n, _, errno := syscall.RawSyscall6(
		unix.SYS_RECVMMSG, uintptr(fd), uintptr(unsafe.Pointer(&b.received[at])), uintptr(BatchSize-at), unix.MSG_DONTWAIT, 0, 0)
	if errno != 0 {
		return 0, errno
	}
	for i := at; i < at+int(n); i++ {
		b.parts[i].SetLen(int(b.received[i].size))
		b.peers[i].size, b.peers[i].local, b.segments[i] = b.received[i].hdr.Namelen, netip.Addr{}, 0
		b.parseControl(i)
	}
	return int(n), 0
}

// parseControl parses the control messages of slot i.
func (b *Batch) parseControl(i int) {
	rest := b.recvControl[i][:b.received[i].hdr.Controllen]
	for len(rest) >= unix.SizeofCmsghdr {
		h := (*unix.Cmsghdr)(unsafe.Pointer(&rest[0]))
		size := int(h.Len)
		if size < unix.SizeofCmsghdr || size > len(rest) {
			return
		}
		data := rest[unix.CmsgLen(0):size]
		switch {
		case h.Level == unix.IPPROTO_UDP && h.Type == unix.UDP_GRO && len(data) >= 4:
			if n := *(*int32)(unsafe.Pointer(&data[0])); int(n) < b.Size(i, i+1) {
				b.segments[i] = uint16(n)
			}
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			b.peers[i].local = netip.AddrFrom4((*unix.Inet4Pktinfo)(unsafe.Pointer(&data[0])).Spec_dst)
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo:
			if to := netip.AddrFrom16((*unix.Inet6Pktinfo)(unsafe.Pointer(&data[0])).Addr); !to.IsMulticast() {
				b.peers[i].local = to
			}
		}
		rest = rest[min(unix.CmsgSpace(size-unix.CmsgLen(0)), len(rest)):]
	}
}

// Peer returns the sender of slot i.
func (b *Batch) Peer(i int) *Peer { return &b.peers[i] }

// Run returns the end of the longest run of slots in [i, end) that starts at i and has one sender.
func (b *Batch) Run(i, end int) int {
	j := i + 1
	for j < end && b.same(i, j) {
		j++
	}
	return j
}

func (b *Batch) same(i, j int) bool {
	p, q := &b.peers[i], &b.peers[j]
	if p.size != q.size || p.sa.Family != q.sa.Family || p.sa.Port != q.sa.Port {
		return false
	}
	if p.sa.Family == unix.AF_INET {
		return p.sa.Flowinfo == q.sa.Flowinfo // the IPv4 address overlays this field
	}
	return p.sa.Addr == q.sa.Addr && p.sa.Scope_id == q.sa.Scope_id
}

// Size returns the number of bytes in slots [i, end).
func (b *Batch) Size(i, end int) int {
	n := 0
	for ; i < end; i++ {
		n += int(b.parts[i].Len)
	}
	return n
}

// Address sets the destination of slots [i, end) to p.
func (b *Batch) Address(i, end int, p *Peer) {
	for ; i < end; i++ {
		b.peers[i] = *p
	}
}

// Send sends slots [i, end) on fd, to their peers or, if connected is set, to the socket's peer. It
// returns the first unsent slot and the error, or end and 0. Datagrams that are too long or
// unroutable are dropped, and the rest are sent.
func (b *Batch) Send(fd int32, i, end int, connected bool) (int, syscall.Errno) {
	whole := true
	for i < end {
		n := b.buildMessages(i, end, connected, whole)
		sent, _, errno := syscall.RawSyscall6(
			unix.SYS_SENDMMSG, uintptr(fd), uintptr(unsafe.Pointer(&b.sent[0])), uintptr(n), unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL, 0, 0)
		switch {
		case errno == 0:
			i = b.firsts[sent]
			whole = true
		case errno == unix.EINTR:
		case errno == unix.EAGAIN || errno == unix.ENOBUFS || errno == unix.ECONNREFUSED:
			return i, errno
		case whole && (b.firsts[1] > i+1 || b.segments[i] != 0): // segmentation offload is unavailable on this route
			if b.segments[i] != 0 {
				b.sendSegments(fd, i, connected)
				i++
				continue
			}
			whole = false
		default:
			i = b.firsts[1]
		}
	}
	return end, 0
}

// buildMessages builds the messages for slots [i, end) and returns their number. If whole is set,
// each run becomes one message.
func (b *Batch) buildMessages(i, end int, connected, whole bool) int {
	n := 0
	for ; i < end; n++ {
		j := i + 1
		if whole && b.segments[i] == 0 {
			j = b.gsoRun(i, end)
		}
		segment := int(b.segments[i])
		if j > i+1 {
			segment = int(b.parts[i].Len)
		}
		m := &b.sent[n]
		*m = message{}
		m.hdr.Iov = &b.parts[i]
		m.hdr.SetIovlen(j - i)
		local := netip.Addr{}
		if !connected {
			m.hdr.Name, m.hdr.Namelen, local = (*byte)(unsafe.Pointer(&b.peers[i].sa)), b.peers[i].size, b.peers[i].local
		}
		if size := putControl(&b.sendControl[n], local, segment); size > 0 {
			m.hdr.Control = &b.sendControl[n][0]
			m.hdr.SetControllen(size)
		}
		b.firsts[n] = i
		i = j
	}
	b.firsts[n] = end
	return n
}

// gsoRun returns the end of the run starting at slot i that can be sent with UDP_SEGMENT. All of
// its datagrams have one size, except that the last may be shorter.
func (b *Batch) gsoRun(i, end int) int {
	size := int(b.parts[i].Len)
	all, j := size, i+1
	for size > 0 && j < end && b.segments[j] == 0 && b.same(i, j) {
		next := int(b.parts[j].Len)
		if next == 0 || next > size || all+next > maxGSOBytes {
			break
		}
		all += next
		j++
		if next < size {
			break
		}
	}
	return j
}

// sendSegments sends the coalesced datagrams of slot i one by one.
func (b *Batch) sendSegments(fd int32, i int, connected bool) {
	m := message{}
	var control [controlSize]byte
	if !connected {
		m.hdr.Name, m.hdr.Namelen = (*byte)(unsafe.Pointer(&b.peers[i].sa)), b.peers[i].size
		if n := putControl(&control, b.peers[i].local, 0); n > 0 {
			m.hdr.Control = &control[0]
			m.hdr.SetControllen(n)
		}
	}
	for d := range b.Datagrams(i, i+1) {
		part := unix.Iovec{Base: &d[0]}
		part.SetLen(len(d))
		m.hdr.Iov = &part
		m.hdr.SetIovlen(1)
		_, _, _ = syscall.RawSyscall(unix.SYS_SENDMSG, uintptr(fd), uintptr(unsafe.Pointer(&m.hdr)), unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	}
}

// Datagrams yields the individual datagrams in slots [i, end).
func (b *Batch) Datagrams(i, end int) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for ; i < end; i++ {
			data, size := b.buf[i*slotSize:][:b.parts[i].Len], int(b.segments[i])
			if size == 0 && !yield(data) {
				return
			}
			for size > 0 && len(data) > 0 {
				n := min(size, len(data))
				if !yield(data[:n]) {
					return
				}
				data = data[n:]
			}
		}
	}
}

// SendPrefixed is like Send on a connected socket, but prepends prefix to each datagram.
func (b *Batch) SendPrefixed(fd int32, i, end int, prefix []byte) (int, syscall.Errno) {
	for ; i < end; i++ {
		for d := range b.Datagrams(i, i+1) {
			parts := [2]unix.Iovec{{Base: unsafe.SliceData(prefix)}, {Base: unsafe.SliceData(d)}}
			parts[0].SetLen(len(prefix))
			parts[1].SetLen(len(d))
			m := message{}
			m.hdr.Iov = &parts[0]
			m.hdr.SetIovlen(len(parts))
			_, _, errno := syscall.RawSyscall(unix.SYS_SENDMSG, uintptr(fd), uintptr(unsafe.Pointer(&m.hdr)), unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
			if errno == unix.EAGAIN || errno == unix.ENOBUFS || errno == unix.ECONNREFUSED {
				return i, errno
			}
		}
	}
	return end, 0
}

// putControl writes the control messages for a source address and segment size, and returns their
// length.
func putControl(to *[controlSize]byte, local netip.Addr, segment int) int {
	n := 0
	add := func(level, kind int32, size int) unsafe.Pointer {
		h := (*unix.Cmsghdr)(unsafe.Pointer(&to[n]))
		h.Level, h.Type = level, kind
		h.SetLen(unix.CmsgLen(size))
		data := unsafe.Pointer(&to[n+unix.CmsgLen(0)])
		n += unix.CmsgSpace(size)
		return data
	}
	switch {
	case local.Is4():
		*(*unix.Inet4Pktinfo)(add(unix.IPPROTO_IP, unix.IP_PKTINFO, unix.SizeofInet4Pktinfo)) = unix.Inet4Pktinfo{Spec_dst: local.As4()}
	case local.Is6():
		*(*unix.Inet6Pktinfo)(add(unix.IPPROTO_IPV6, unix.IPV6_PKTINFO, unix.SizeofInet6Pktinfo)) = unix.Inet6Pktinfo{Addr: local.As16()}
	}
	if segment > 0 {
		*(*uint16)(add(unix.IPPROTO_UDP, unix.UDP_SEGMENT, 2)) = uint16(segment)
	}
	return n
}

// datagramQueue is the receive buffer size of a listening socket.
const datagramQueue = 4 << 20

// ListenDatagrams is ListenShared for UDP; network is udp4 or udp6. All of a client's datagrams
// arrive on the same socket.
func ListenDatagrams(network, addr string, n int) (fds []int32, at *net.UDPAddr, err error) {
	probe, err := net.ListenPacket(network, addr)
	if err != nil {
		return nil, nil, err
	}
	at = probe.LocalAddr().(*net.UDPAddr)
	if err := probe.Close(); err != nil {
		return nil, nil, err
	}
	for range n {
		fd, err := bindDatagrams(at.AddrPort())
		if err != nil {
			for _, fd := range fds {
				unix.Close(int(fd))
			}
			return nil, nil, fmt.Errorf("listen on %s: %w", at, err)
		}
		fds = append(fds, fd)
	}
	return fds, at, nil
}

func bindDatagrams(addr netip.AddrPort) (int32, error) {
	family, sa := sockaddr(addr)
	options := []option{{unix.SOL_SOCKET, unix.SO_REUSEPORT, 1}}
	wildcard := addr.Addr().IsUnspecified() // replies must then set their source address
	switch {
	case family == unix.AF_INET6:
		options = append(options, option{unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1})
		if wildcard {
			options = append(options, option{unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1})
		}
	case wildcard:
		options = append(options, option{unix.IPPROTO_IP, unix.IP_PKTINFO, 1})
	}
	fd, err := datagramSocket(family, options...)
	if err != nil {
		return -1, err
	}
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, datagramQueue) != nil {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, datagramQueue) // as much as the system allows
	}
	if err := unix.Bind(fd, sa); err != nil {
		unix.Close(fd)
		return -1, err
	}
	return int32(fd), nil
}

// ConnectDatagrams returns a UDP socket connected to addr, which sends on behalf of from.
func ConnectDatagrams(addr netip.AddrPort, from Origin) (int32, error) {
	family, sa := sockaddr(addr)
	fd, err := datagramSocket(family)
	if err != nil {
		return -1, fmt.Errorf("open socket: %w", err)
	}
	from.apply(fd)
	if err := unix.Connect(fd, sa); err != nil {
		unix.Close(fd)
		return -1, fmt.Errorf("connect to %s: %w", addr, err)
	}
	return int32(fd), nil
}

func datagramSocket(family int, options ...option) (int, error) {
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	if err := set(fd, options); err != nil {
		unix.Close(fd)
		return -1, err
	}
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_GRO, 1) // optional
	return fd, nil
}
