package cluster

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// closeOnDeadPeer returns a connection that fails with ETIMEDOUT when the peer's kernel has not
// acknowledged data for peerTimeout. Keepalives cover only connections with no data outstanding.
//
// TCP_USER_TIMEOUT would also close the connection to a live peer that has stopped reading, such as
// a pager, or a node that is writing an image to a slow disk. If such a peer then dies, that is
// detected after two window probes, which can be two minutes apart.
func closeOnDeadPeer(conn net.Conn) net.Conn {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return conn
	}
	return &watchedConn{Conn: conn, tcp: tcp}
}

// requireReader makes a connection from closeOnDeadPeer also fail when its peer stops reading for
// peerTimeout. Streams need that: their senders would queue messages for a hung process.
func requireReader(conn net.Conn) error {
	c, ok := conn.(*watchedConn)
	if !ok {
		return nil
	}
	raw, err := c.tcp.SyscallConn()
	if err != nil {
		return err
	}
	c.userTimeout.Store(true)
	controlErr := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(peerTimeout.Milliseconds()))
	})
	return errors.Join(controlErr, err)
}

// watchedConn polls the socket's state once a second while it has data outstanding.
type watchedConn struct {
	net.Conn
	tcp      *net.TCPConn
	writers  atomic.Int32 // calls of Write in progress
	watching atomic.Bool
	dead     atomic.Bool

	userTimeout atomic.Bool // the kernel watches instead
}

func (c *watchedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	return n, c.explain("read", err)
}

func (c *watchedConn) Write(p []byte) (int, error) {
	c.writers.Add(1)
	defer c.writers.Add(-1)
	if !c.userTimeout.Load() && c.watching.CompareAndSwap(false, true) {
		go c.watch()
	}
	n, err := c.Conn.Write(p)
	return n, c.explain("write", err)
}

// explain replaces the error that results from closing a dead connection.
func (c *watchedConn) explain(op string, err error) error {
	if err == nil || !c.dead.Load() {
		return err
	}
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: os.NewSyscallError(op, unix.ETIMEDOUT)}
}

// watch runs until all data is acknowledged or the connection is closed.
func (c *watchedConn) watch() {
	const interval = time.Second
	var silence time.Duration
	for last := c.info(); last != nil && !c.userTimeout.Load(); {
		time.Sleep(interval)
		// Clear the flag first, so that a concurrent Write is either seen below or starts a new watch.
		c.watching.Store(false)
		writing := c.writers.Load() > 0
		now := c.info()
		if now == nil || !writing && now.Unacked == 0 && now.Notsent_bytes == 0 || !c.watching.CompareAndSwap(false, true) {
			return
		}
		if silence += interval; now.Bytes_acked != last.Bytes_acked || !unanswered(now) {
			silence = 0
		}
		if silence >= peerTimeout {
			c.dead.Store(true)
			_ = c.tcp.SetLinger(0) // discard the unsent data
			c.tcp.Close()
			return
		}
		last = now
	}
}

// unanswered reports whether the peer owes a response: to data that fit its receive window, or to
// window probes. One outstanding probe is normal.
func unanswered(info *unix.TCPInfo) bool {
	return info.Unacked > 0 && info.Snd_wnd > 0 || info.Probes > 1
}

// info returns the socket's state, or nil if it is closed.
func (c *watchedConn) info() (info *unix.TCPInfo) {
	raw, err := c.tcp.SyscallConn()
	if err != nil {
		return nil
	}
	_ = raw.Control(func(fd uintptr) { info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO) })
	if err != nil || info == nil || info.State == unix.BPF_TCP_CLOSE {
		return nil
	}
	return info
}

// Fits reports whether a connection from a Dialer has ample room for n bytes in its send buffer, so that writing them does not block.
func Fits(conn net.Conn, n int) (fits bool) {
	raw, err := conn.(*tls.Conn).NetConn().(*watchedConn).tcp.SyscallConn()
	if err != nil {
		return false
	}
	_ = raw.Control(func(fd uintptr) { // fails only if it is closed
		var mem [unix.SK_MEMINFO_VARS]uint32
		size := uint32(unsafe.Sizeof(mem))
		_, _, errno := unix.RawSyscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_MEMINFO, uintptr(unsafe.Pointer(&mem)), uintptr(unsafe.Pointer(&size)), 0)
		fits = errno == 0 && int(mem[unix.SK_MEMINFO_WMEM_QUEUED])+n < int(mem[unix.SK_MEMINFO_SNDBUF])/2
	})
	return fits
}
