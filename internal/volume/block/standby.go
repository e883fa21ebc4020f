package block

import (
	"bufio"
	"errors"
	"net"
	"sync"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// upstream is a standby's connection from its primary.
type upstream struct {
	conn     net.Conn
	node     string
	timeline uint32
	current  bool // it has received a generation on this connection
}

var errNotFollowing = errors.New("the copy does not follow that primary")

func (m *Member) followsLocked(node string, timeline uint32) bool {
	rv := m.orders
	return m.disk != nil && rv.Epoch >= m.disk.Sealed && rv.Phase != holdfast.DatabaseSealing &&
		node == rv.Primary && node != m.cfg.Node && timeline == rv.Timeline && timeline >= m.disk.Position.Timeline
}

func (m *Member) stopFollowingLocked() {
	if m.upstream != nil {
		go m.upstream.conn.Close() // TLS may wait for the peer
		m.upstream = nil
	}
}

// buffers holds *message, so that idle connections have none.
var buffers = sync.Pool{New: func() any { return new(message) }}

// Serve applies what node sends on conn after hello, for as long as node is the primary. The caller has authenticated node, and
// closes conn.
func (m *Member) Serve(node string, hello Hello, conn net.Conn) error {
	u := &upstream{conn: conn, node: node, timeline: hello.timeline}
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.upstream == u {
			m.upstream = nil
			m.publishLocked()
		}
	}()
	in := bufio.NewReaderSize(conn, 16<<10)
	reply, err := m.accept(u, hello)
	for err == nil {
		if reply != nil {
			if _, err := conn.Write(reply); err != nil {
				return err
			}
		}
		if _, err := in.Peek(1); err != nil {
			return err
		}
		buf := buffers.Get().(*message)
		if *buf, err = readMessage(in, *buf); err == nil {
			reply, err = m.apply(u, *buf)
		}
		buffers.Put(buf)
	}
	return err
}

func (m *Member) accept(u *upstream, hello Hello) (reply message, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if rv := m.orders; rv.Epoch > hello.epoch && rv.Timeline > hello.timeline {
		return newMessage(opDeposed, 0, 0, 0), nil
	}
	if !m.followsLocked(u.node, u.timeline) {
		return nil, errNotFollowing
	}
	m.stopFollowingLocked()
	m.upstream = u
	m.publishLocked()
	digests, err := m.disk.currentDigests()
	return withBody(opDigests, 0, 0, digests), m.checkLocked(err)
}

// apply holds the lock throughout, so that nothing is stored after the copy was sealed.
func (m *Member) apply(u *upstream, msg message) (reply message, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.upstream != u {
		return nil, errNotFollowing
	}
	switch c := m.disk; msg.op() {
	case opWrite:
		err = c.write(msg.at(), msg.sums(), msg.data())
	case opDiscard:
		err = c.discard(msg.at(), msg.n())
	case opFlush:
		reply, err = newMessage(opAck, 0, 0, 0), c.sync(c.image)
	case opGeneration:
		defer m.publishLocked()
		reply, err = newMessage(opAck, 0, 0, 0), c.advance(holdfast.DatabasePosition{Timeline: u.timeline, Offset: uint64(msg.n())})
		u.current = true
	case opResync:
		defer m.publishLocked()
		err = c.save(func(s *state) { s.Partial = true })
	case opCompare:
		var sums []byte
		sums, err = c.regionSums(msg.at())
		reply = withBody(opSums, 0, 0, sums)
	case opFetch:
		reply, err = m.intactLocked(msg.at())
	default:
		return nil, unexpected(msg)
	}
	return reply, m.checkLocked(err)
}
