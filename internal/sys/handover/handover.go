// Package handover is the protocol by which a gateway or session store passes its sockets to its
// successor. The old process first sends its listening sockets. Once the successor is ready, it
// sends its connections one by one with their buffered data, along with updates of its in-flight
// request counts.
//
//	new: connects
//	old: Listener for each address, then Listeners
//	new: Ready
//	old: Client, Relay, Flow, Flows and Counts messages, then closes
//
// May import only sys/fdpass, the standard library and golang.org/x/sys.
package handover

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/fdpass"
)

// Kind of a Message.
type Kind string

const (
	Listener  Kind = "listener"  // files: the sockets that share an address
	Listeners Kind = "listeners" // all listeners have been sent
	Ready     Kind = "ready"     // from the successor: it is accepting connections
	Client    Kind = "client"    // files: an idle client connection; the session store adds State
	Relay     Kind = "relay"     // files: a client's connection and its replica's
	Flow      Kind = "flow"      // files: a UDP client's socket to its replica
	Flows     Kind = "flows"     // all flows of a socket have been sent
	Counts    Kind = "counts"    // in-flight request counts
)

// Message is one protocol message. File descriptors may accompany it.
type Message struct {
	Kind   Kind            `json:"kind"`
	Name   string          `json:"name,omitempty"`   // a listener's network and address
	Socket int             `json:"socket,omitempty"` // index of the listener's socket that a flow arrived on
	Client netip.AddrPort  `json:"client,omitzero"`
	To     netip.Addr      `json:"to,omitzero"`     // the local address that a flow's client sends to
	Token  []byte          `json:"token,omitempty"` // the flow's session token
	In     []byte          `json:"in,omitempty"`    // read from the client but not yet consumed
	Out    []byte          `json:"out,omitempty"`   // to be written to the client
	State  json.RawMessage `json:"state,omitempty"`

	Replica      string         `json:"replica,omitempty"`
	Addr         netip.AddrPort `json:"addr,omitzero"` // of the replica
	Bare         bool           `json:"bare,omitempty"`
	ReplicaOut   []byte         `json:"replicaOut,omitempty"` // to be written to the replica
	ClientEnded  bool           `json:"clientEnded,omitempty"`
	ReplicaEnded bool           `json:"replicaEnded,omitempty"`

	Revision int64          `json:"revision,omitempty"` // of the routing table that InFlight refers to
	InFlight map[string]int `json:"inFlight,omitempty"` // by replica; a complete snapshot
}

// MaxBuffered is the most unconsumed or unwritten data that a connection may have and still be
// handed over.
const MaxBuffered = 64 << 10

const (
	maxMessage = 256 << 10
	maxFiles   = 200
)

// Conn is one side of a handover. One goroutine may send while another receives.
type Conn struct {
	conn *net.UnixConn
	buf  []byte
}

func newConn(c *net.UnixConn) *Conn {
	_ = c.SetWriteBuffer(1 << 20) // as much as the system allows
	return &Conn{conn: c, buf: make([]byte, maxMessage)}
}

// Pair returns both sides of a handover.
func Pair() (a, b *Conn, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("create sockets: %w", err)
	}
	var both [2]*Conn
	for i, fd := range fds {
		f := os.NewFile(uintptr(fd), "hand-over")
		c, err := net.FileConn(f)
		f.Close() // FileConn has a copy
		if err != nil {
			return nil, nil, fmt.Errorf("create sockets: %w", err)
		}
		both[i] = newConn(c.(*net.UnixConn))
	}
	return both[0], both[1], nil
}

// Send sends m along with files. The caller keeps ownership of the files.
func (c *Conn) Send(m Message, files ...int) error {
	text, err := json.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode %s: %w", m.Kind, err)
	}
	if len(text) > maxMessage || len(files) > maxFiles {
		return fmt.Errorf("send %s: %d bytes and %d files exceed the limit", m.Kind, len(text), len(files))
	}
	var rights []byte
	if len(files) > 0 {
		rights = unix.UnixRights(files...)
	}
	if _, _, err := c.conn.WriteMsgUnix(text, rights, nil); err != nil {
		return fmt.Errorf("send %s: %w", m.Kind, err)
	}
	return nil
}

// Receive returns the next message and its files, which the caller must close. An error means that
// the peer disconnected or does not speak this protocol.
func (c *Conn) Receive() (m Message, files []int, err error) {
	n, files, err := fdpass.Receive(c.conn, c.buf, maxFiles)
	if err != nil {
		return m, nil, fmt.Errorf("receive: %w", err)
	}
	if err := json.Unmarshal(c.buf[:n], &m); err != nil {
		CloseAll(files)
		return m, nil, err
	}
	return m, files, nil
}

// CloseAll closes files.
func CloseAll(files []int) {
	for _, fd := range files {
		unix.Close(fd)
	}
}

// readyTimeout is how long the successor may take to send Ready after receiving the listeners.
const readyTimeout = time.Minute

// Offer sends the listening sockets for each name and waits until the successor is ready. An error
// means that the successor did not become ready.
func (c *Conn) Offer(listeners func(send func(name string, files []int))) error {
	var errs []error
	listeners(func(name string, files []int) {
		for part := range slices.Chunk(files, maxFiles/2) {
			errs = append(errs, c.Send(Message{Kind: Listener, Name: name}, part...))
		}
	})
	if err := errors.Join(errs...); err != nil {
		return err // do not claim that all were sent
	}
	if err := errors.Join(c.Send(Message{Kind: Listeners}), c.SetTimeout(readyTimeout)); err != nil {
		return err
	}
	m, files, err := c.Receive()
	CloseAll(files)
	switch {
	case err != nil:
		return fmt.Errorf("wait for the next process: %w", err)
	case m.Kind != Ready:
		return fmt.Errorf("unexpected message %q from the next process", m.Kind)
	}
	return nil
}

// SetTimeout sets the deadline for Receive to d from now. Zero removes the deadline.
func (c *Conn) SetTimeout(d time.Duration) error {
	if d == 0 {
		return c.conn.SetReadDeadline(time.Time{})
	}
	return c.conn.SetReadDeadline(time.Now().Add(d))
}

// Close ends the handover.
func (c *Conn) Close() error { return c.conn.Close() }

// State is what a successor inherits from the old process. A nil State is empty.
type State struct {
	*Conn
	mu        sync.Mutex
	listeners map[string][]int
}

// claimTimeout bounds the wait for the sockets of an old process, which may be hung.
const claimTimeout = 10 * time.Second

// Claim requests the sockets of the process listening at path. It returns nil if there is none.
func Claim(path string) (*State, error) {
	c, err := net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: path, Net: "unixpacket"})
	if err != nil {
		return nil, nil //nolint:nilerr // no old process to take over from
	}
	if err := c.SetReadDeadline(time.Now().Add(claimTimeout)); err != nil {
		return nil, fmt.Errorf("inherit listeners: %w", err)
	}
	e, err := Inherit(newConn(c))
	if err != nil {
		return nil, err
	}
	return e, e.SetTimeout(0)
}

// Inherit receives the listening sockets of the process at the other end of c.
func Inherit(c *Conn) (*State, error) {
	e := &State{Conn: c, listeners: map[string][]int{}}
	for {
		m, files, err := c.Receive()
		switch {
		case err != nil:
			e.Abort()
			return nil, fmt.Errorf("inherit listeners: %w", err)
		case m.Kind == Listeners:
			return e, nil
		}
		e.listeners[m.Name] = append(e.listeners[m.Name], files...)
	}
}

// Take returns the sockets that listen at name, or nil. The caller owns them.
func (e *State) Take(name string) []int {
	if e == nil {
		return nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	files := e.listeners[name]
	delete(e.listeners, name)
	return files
}

// Abort cancels the handover and closes the listeners that were not taken. The old process keeps
// serving.
func (e *State) Abort() {
	if e == nil {
		return
	}
	e.closeRest()
	e.Close()
}

// Begin tells the old process that this one is accepting connections. It closes the listeners that
// were not taken.
func (e *State) Begin() error {
	e.closeRest()
	return e.Send(Message{Kind: Ready})
}

func (e *State) closeRest() {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, files := range e.listeners {
		CloseAll(files)
	}
	clear(e.listeners)
}

// Accept waits for a successor to connect to l.
func Accept(l *net.UnixListener) (*Conn, error) {
	c, err := l.AcceptUnix()
	if err != nil {
		return nil, err
	}
	return newConn(c), nil
}
