package proxyproto

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Proxies are the address prefixes of trusted proxies, whose connections start with a header.
type Proxies []netip.Prefix

// Has reports whether addr is one of the proxies.
func (p Proxies) Has(addr netip.Addr) bool {
	if len(p) == 0 {
		return false
	}
	addr = addr.Unmap().WithZone("")
	for _, prefix := range p {
		if prefix.Contains(addr) {
			return true
		}
	}
	return false
}

// Read reads the header at the start of c, waiting at most within. It consumes only the header.
func Read(c *net.TCPConn, within time.Duration) (Header, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return Header{}, err
	}
	if err := c.SetReadDeadline(time.Now().Add(within)); err != nil {
		return Header{}, err
	}
	var h Header
	var size int
	var failure error
	buf := make([]byte, MaxSize)
	err = raw.Read(func(fd uintptr) bool {
		n, _, err := unix.Recvfrom(int(fd), buf, unix.MSG_PEEK)
		switch {
		case err == unix.EAGAIN || err == unix.EINTR:
			return false
		case err != nil:
			failure = err
		case n == 0:
			failure = io.EOF
		default:
			h, size, failure = Parse(buf[:n])
		}
		return failure != nil || size > 0
	})
	if err == nil {
		err = failure
	}
	if err == nil {
		_, err = io.ReadFull(c, buf[:size])
	}
	if err != nil {
		return Header{}, fmt.Errorf("read PROXY protocol header: %w", err)
	}
	return h, c.SetReadDeadline(time.Time{})
}

// Clients limits the connections per client.
type Clients interface {
	// Enter reports whether client may open another connection. A successful Enter must be paired
	// with Leave.
	Enter(client netip.Addr) bool
	Leave(client netip.Addr)
}

// errTooMany is the error of a connection whose client is over its limit.
var errTooMany = errors.New("the client has too many connections")

// Listener is a TCP listener whose connections report the client address from their PROXY header.
// The header is read on a connection's first use. That use fails if the header is missing or the
// client has too many connections.
type Listener struct {
	net.Listener
	Proxies Proxies
	Clients Clients
	Within  time.Duration // timeout for reading the header
}

// Accept returns the next connection. Connections from clients over their limit are reset.
func (l Listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		tcp, ok := c.(*net.TCPConn)
		if !ok {
			return c, nil
		}
		a := &accepted{TCPConn: tcp, within: l.Within, clients: l.Clients, from: tcp.RemoteAddr()}
		if l.Proxies.Has(a.client()) {
			a.proxied = true
			return a, nil
		}
		if a.enter() {
			return a, nil
		}
	}
}

// accepted is a connection of a Listener.
type accepted struct {
	*net.TCPConn
	proxied bool
	within  time.Duration
	clients Clients
	once    sync.Once
	from    net.Addr
	err     error
	entered atomic.Bool
}

func (a *accepted) client() netip.Addr { return a.from.(*net.TCPAddr).AddrPort().Addr() }

// begin reads the header, if one is expected.
func (a *accepted) begin() {
	if !a.proxied {
		return
	}
	h, err := Read(a.TCPConn, a.within)
	if err != nil {
		a.err = err
		_ = a.Close()
		return
	}
	if h.From.IsValid() {
		a.from = net.TCPAddrFromAddrPort(h.From)
	}
	if !a.enter() {
		a.err = errTooMany
	}
}

// enter counts the connection against its client's limit, or resets it.
func (a *accepted) enter() bool {
	if a.clients.Enter(a.client()) {
		a.entered.Store(true)
		return true
	}
	_ = a.SetLinger(0)
	_ = a.TCPConn.Close()
	return false
}

func (a *accepted) RemoteAddr() net.Addr {
	a.once.Do(a.begin)
	return a.from
}

func (a *accepted) Read(b []byte) (int, error) {
	if a.once.Do(a.begin); a.err != nil {
		return 0, a.err
	}
	return a.TCPConn.Read(b)
}

// WriteTo makes io.Copy read through Read: the header comes first.
func (a *accepted) WriteTo(w io.Writer) (int64, error) { return io.Copy(w, struct{ io.Reader }{a}) }

func (a *accepted) Close() error {
	if a.entered.CompareAndSwap(true, false) {
		a.clients.Leave(a.client())
	}
	return a.TCPConn.Close()
}
