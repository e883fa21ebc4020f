package netlab

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Delay delays each packet from one of nodes to another by a uniform mean ± jitter, without reordering, until the test ends. It
// does not survive Heal or the reboot of one of the nodes.
//
// Not every kernel has netem, so the bridge drops these packets, and this process forwards them.
func (s *Segment) Delay(mean, jitter time.Duration, nodes ...*Node) {
	s.T.Helper()
	taps := map[*Node]*os.File{}
	for _, n := range nodes {
		taps[n] = listen(s.hub, func() (*os.File, error) { return openTap(s.port(n)) })
	}
	for _, from := range nodes {
		lines := map[[4]byte]chan frame{}
		for _, to := range nodes {
			if to != from {
				lines[to.Address().As4()] = delayLine(taps[to])
				s.Cut(from, to)
			}
		}
		go forward(taps[from], lines, func() time.Duration { return mean - jitter + rand.N(2*jitter+1) })
	}
}

// frame is an Ethernet frame behind a virtio header, which carries its checksum and segmentation offloads.
type frame struct {
	data []byte
	due  time.Time
}

const virtioHeader = 10

// forward sends the frames of tap to the lines of their receivers, until tap is closed. A MAC address ends in the node's IP address.
func forward(tap *os.File, lines map[[4]byte]chan frame, delay func() time.Duration) {
	buf := make([]byte, 1<<17)
	for n, err := tap.Read(buf); err == nil; n, err = tap.Read(buf) {
		mac := buf[virtioHeader : virtioHeader+6]
		for addr, line := range lines {
			if multicast := mac[0]&1 != 0; multicast || [4]byte(mac[2:]) == addr {
				line <- frame{bytes.Clone(buf[:n]), time.Now().Add(delay())}
			}
		}
	}
	for _, line := range lines {
		close(line)
	}
}

func delayLine(to *os.File) chan frame {
	line := make(chan frame, 4096)
	go func() {
		for f := range line {
			time.Sleep(time.Until(f.due))
			_, _ = to.Write(f.data) // the receiver may be off
		}
	}()
	return line
}

// openTap returns a packet socket that reads what a node sends to its port of the hub, and writes to the node.
func openTap(port string) (*os.File, error) {
	link, err := net.InterfaceByName(port)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	for _, o := range [][3]int{
		{unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1}, {unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1}, {unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 16 << 20},
	} {
		if err == nil {
			err = unix.SetsockoptInt(fd, o[0], o[1], o[2])
		}
	}
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Ifindex: link.Index, Protocol: binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})})
	}
	if err != nil {
		unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), port), nil
}
