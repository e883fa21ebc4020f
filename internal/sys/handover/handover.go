// Package handover is the wire between a gateway, or a session store, and the one that takes its place: listening sockets first, then, when
// the next one is ready, connections one by one, with what was read and not used or not yet written, and all the while
// what is in flight in the former one.
//
//	next ── connects ─► former: a listener each ─► "listeners" ─► next: "ready" ─► former: clients, relays, flows, counts … end
//
// May import only the standard library and golang.org/x/sys.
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
)

// Kind of a Message.
type Kind string

const (
	Listener  Kind = "listener"  // files: the sockets that share an address
	Listeners Kind = "listeners" // there are no more
	Ready     Kind = "ready"     // of the next gateway: it accepts now
	Client    Kind = "client"    // files: a client's connection between two requests; of the session store with its state
	Relay     Kind = "relay"     // files: a client's connection and its replica's
	Flow      Kind = "flow"      // files: the socket to the replica of a client of UDP
	Flows     Kind = "flows"     // all flows of a socket have come
	Counts    Kind = "counts"    // what is in flight
)

// Message is what is said at a time. Files come with it.
type Message struct {
	Kind   Kind            `json:"kind"`
	Name   string          `json:"name,omitempty"`   // of a listener: network and address
	Socket int             `json:"socket,omitempty"` // which of a listener's a flow came in on
	Client netip.AddrPort  `json:"client,omitzero"`
	To     netip.Addr      `json:"to,omitzero"`     // of this machine's: which one a flow's client speaks to
	Token  []byte          `json:"token,omitempty"` // of the session that a flow is of
	In     []byte          `json:"in,omitempty"`    // read from the client and not used
	Out    []byte          `json:"out,omitempty"`   // to be written to the client
	State  json.RawMessage `json:"state,omitempty"`

	Replica      string         `json:"replica,omitempty"`
	Addr         netip.AddrPort `json:"addr,omitzero"` // of the replica
	Bare         bool           `json:"bare,omitempty"`
	ReplicaOut   []byte         `json:"replicaOut,omitempty"` // to be written to the replica
	ClientEnded  bool           `json:"clientEnded,omitempty"`
	ReplicaEnded bool           `json:"replicaEnded,omitempty"`

	Revision int64          `json:"revision,omitempty"` // of the table that InFlight goes by
	InFlight map[string]int `json:"inFlight,omitempty"` // by replica; all of them
}

// MaxBuffered is how much a connection may have read or to write to be passed on.
const MaxBuffered = 64 << 10

const (
	maxMessage = 256 << 10
	maxFiles   = 200
)

// Conn is one side of a hand-over. One goroutine may send while another receives.
type Conn struct {
	conn *net.UnixConn
	buf  []byte
}

func newConn(c *net.UnixConn) *Conn {
	_ = c.SetWriteBuffer(1 << 20) // as much as the system allows
	return &Conn{conn: c, buf: make([]byte, maxMessage)}
}

// Pair returns both sides of a hand-over.
func Pair() (a, b *Conn, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("make sockets: %w", err)
	}
	var both [2]*Conn
	for i, fd := range fds {
		f := os.NewFile(uintptr(fd), "hand-over")
		c, err := net.FileConn(f)
		f.Close() // FileConn has a copy
		if err != nil {
			return nil, nil, fmt.Errorf("make sockets: %w", err)
		}
		both[i] = newConn(c.(*net.UnixConn))
	}
	return both[0], both[1], nil
}

// Send sends m with files, which stay the caller's.
func (c *Conn) Send(m Message, files ...int) error {
	text, err := json.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode %s: %w", m.Kind, err)
	}
	if len(text) > maxMessage || len(files) > maxFiles {
		return fmt.Errorf("send %s: %d bytes and %d files are too many", m.Kind, len(text), len(files))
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

// Receive returns the next message and its files, which are the caller's. An error means that the other side is gone, or
// is none.
func (c *Conn) Receive() (m Message, files []int, err error) {
	rights := make([]byte, unix.CmsgSpace(4*maxFiles))
	n, rn, flags, _, err := c.conn.ReadMsgUnix(c.buf, rights)
	if err != nil {
		return m, nil, fmt.Errorf("receive: %w", err)
	}
	if files, err = filesOf(rights[:rn]); err == nil && flags&(unix.MSG_TRUNC|unix.MSG_CTRUNC) != 0 {
		err = errors.New("receive: a message too long")
	}
	if err == nil && n == 0 {
		err = errors.New("receive: the other side ended")
	}
	if err == nil {
		err = json.Unmarshal(c.buf[:n], &m)
	}
	if err != nil {
		CloseAll(files)
		return m, nil, err
	}
	return m, files, nil
}

func filesOf(rights []byte) ([]int, error) {
	messages, err := unix.ParseSocketControlMessage(rights)
	if err != nil {
		return nil, fmt.Errorf("parse control message: %w", err)
	}
	var all []int
	for i := range messages {
		files, err := unix.ParseUnixRights(&messages[i])
		if err != nil {
			return all, fmt.Errorf("parse files: %w", err)
		}
		all = append(all, files...)
	}
	for _, fd := range all {
		unix.CloseOnExec(fd)
		_ = unix.SetNonblock(fd, true)
	}
	return all, nil
}

// CloseAll closes files.
func CloseAll(files []int) {
	for _, fd := range files {
		unix.Close(fd)
	}
}

// readyWithin is how long the next process may take from the listeners to Ready.
const readyWithin = time.Minute

// Offer sends the sockets that listen at each name, and waits until the other side is ready. An error means that it went away
// before.
func (c *Conn) Offer(listeners func(send func(name string, files []int))) error {
	var errs []error
	listeners(func(name string, files []int) {
		for part := range slices.Chunk(files, maxFiles/2) {
			errs = append(errs, c.Send(Message{Kind: Listener, Name: name}, part...))
		}
	})
	if err := errors.Join(errs...); err != nil {
		return err // before the message that says that all were sent
	}
	if err := errors.Join(c.Send(Message{Kind: Listeners}), c.Within(readyWithin)); err != nil {
		return err
	}
	m, files, err := c.Receive()
	CloseAll(files)
	switch {
	case err != nil:
		return fmt.Errorf("wait for the next process: %w", err)
	case m.Kind != Ready:
		return fmt.Errorf("the next process says %q", m.Kind)
	}
	return nil
}

// Within has Receive fail when nothing came for d; 0 is for ever.
func (c *Conn) Within(d time.Duration) error {
	if d == 0 {
		return c.conn.SetReadDeadline(time.Time{})
	}
	return c.conn.SetReadDeadline(time.Now().Add(d))
}

// Close ends the hand-over.
func (c *Conn) Close() error { return c.conn.Close() }

// Estate is what a former process leaves to the next. A nil one is empty.
type Estate struct {
	*Conn
	mu        sync.Mutex
	listeners map[string][]int
}

// claimTime bounds how long one that is asked for its sockets, and may hang, is waited for.
const claimTime = 10 * time.Second

// Claim asks the process that answers at path for its sockets; nil when none answers.
func Claim(path string) (*Estate, error) {
	c, err := net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: path, Net: "unixpacket"})
	if err != nil {
		return nil, nil //nolint:nilerr // nobody there: nothing to take over
	}
	if err := c.SetReadDeadline(time.Now().Add(claimTime)); err != nil {
		return nil, fmt.Errorf("inherit listeners: %w", err)
	}
	e, err := Inherit(newConn(c))
	if err != nil {
		return nil, err
	}
	return e, e.Within(0)
}

// Inherit takes the listening sockets of the process at the other side of c.
func Inherit(c *Conn) (*Estate, error) {
	e := &Estate{Conn: c, listeners: map[string][]int{}}
	for {
		m, files, err := c.Receive()
		switch {
		case err != nil:
			e.Refuse()
			return nil, fmt.Errorf("inherit listeners: %w", err)
		case m.Kind == Listeners:
			return e, nil
		}
		e.listeners[m.Name] = append(e.listeners[m.Name], files...)
	}
}

// Take returns the sockets that listen at name; none: nil. They are the caller's.
func (e *Estate) Take(name string) []int {
	if e == nil {
		return nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	files := e.listeners[name]
	delete(e.listeners, name)
	return files
}

// Refuse closes what was not taken, and leaves the rest to the former process, which goes on.
func (e *Estate) Refuse() {
	if e == nil {
		return
	}
	e.closeRest()
	e.Close()
}

// Begin tells the former process that this one accepts. What was not taken is closed.
func (e *Estate) Begin() error {
	e.closeRest()
	return e.Send(Message{Kind: Ready})
}

func (e *Estate) closeRest() {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, files := range e.listeners {
		CloseAll(files)
	}
	clear(e.listeners)
}

// Accept returns the next process that asks at l.
func Accept(l *net.UnixListener) (*Conn, error) {
	c, err := l.AcceptUnix()
	if err != nil {
		return nil, err
	}
	return newConn(c), nil
}
