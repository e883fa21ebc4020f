package host

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// A frame carries messages of one group: the length of what follows, four bytes; the length of the group's route, one
// byte; the route; then each message behind its length, four bytes. Numbers are big-endian.
const (
	maxFrame = 1 << 30 // far more than the messages of a queue have
	maxQueue = 64 << 20
)

var errFrame = errors.New("no frame of the session store")

func appendFrame(to []byte, id string, messages []*raftpb.Message) ([]byte, error) {
	at := len(to)
	to = append(to, 0, 0, 0, 0, byte(len(id)))
	to = append(to, id...)
	for _, m := range messages {
		here := len(to)
		to = append(to, 0, 0, 0, 0)
		var err error
		if to, err = (proto.MarshalOptions{}).MarshalAppend(to, m); err != nil {
			return nil, fmt.Errorf("encode message: %w", err)
		}
		binary.BigEndian.PutUint32(to[here:], uint32(len(to)-here-4))
	}
	if len(to)-at-4 > maxFrame {
		return nil, fmt.Errorf("encode message: %d bytes are too many", len(to)-at-4)
	}
	binary.BigEndian.PutUint32(to[at:], uint32(len(to)-at-4))
	return to, nil
}

// parseFrame reads what follows a frame's length.
func parseFrame(p []byte) (id string, messages []*raftpb.Message, err error) {
	if len(p) == 0 || len(p) < 1+int(p[0]) {
		return "", nil, errFrame
	}
	id, p = string(p[1:1+int(p[0])]), p[1+int(p[0]):]
	for len(p) > 0 {
		if len(p) < 4 || uint64(len(p)-4) < uint64(binary.BigEndian.Uint32(p)) {
			return "", nil, errFrame
		}
		n := int(binary.BigEndian.Uint32(p))
		m := &raftpb.Message{}
		if err := proto.Unmarshal(p[4:4+n], m); err != nil {
			return "", nil, fmt.Errorf("%w: %w", errFrame, err)
		}
		messages, p = append(messages, m), p[4+n:]
	}
	return id, messages, nil
}

func readFrame(in *bufio.Reader, buf []byte) (frame []byte, err error) {
	var head [4]byte
	if _, err := io.ReadFull(in, head[:]); err != nil {
		return buf, err
	}
	n := int(binary.BigEndian.Uint32(head[:]))
	if n > maxFrame {
		return buf, errFrame
	}
	if n <= cap(buf) {
		buf = buf[:n]
		_, err = io.ReadFull(in, buf)
		return buf, err
	}
	frame = buf[:0] // grows as it comes: who only claims much gets little
	for len(frame) < n {
		part := min(n-len(frame), 1<<20)
		frame = append(frame, make([]byte, part)...)
		if _, err := io.ReadFull(in, frame[len(frame)-part:]); err != nil {
			return frame, err
		}
	}
	return frame, nil
}

// link carries the groups' messages between this node and the others.
type link struct {
	node string
	dial func(ctx context.Context, node, stream string) (net.Conn, error)
	log  *slog.Logger

	mu     sync.Mutex
	groups map[string]*raftgroup.Group // by route
	peers  map[uint64]*peer            // by the node's part of its replicas' numbers
}

// peer is another node as messages are sent to it.
type peer struct {
	node string
	wake chan struct{}
	end  context.CancelFunc

	mu    sync.Mutex
	queue []byte
	up    bool
}

func newLink(node string, dial func(context.Context, string, string) (net.Conn, error), log *slog.Logger) *link {
	return &link{node: node, dial: dial, log: log, groups: map[string]*raftgroup.Group{}, peers: map[uint64]*peer{}}
}

// follow sends to the other nodes that take part in groups; a node that takes no part sends to nobody.
func (l *link) follow(ctx context.Context, snap *store.Snapshot) {
	l.mu.Lock()
	defer l.mu.Unlock()
	there := map[uint64]bool{}
	for id := range snap.Nodes.All("") {
		if id == l.node || !takesPart(snap, l.node) || !takesPart(snap, id) {
			continue
		}
		replica := replicaOf(id) >> seatBits
		there[replica] = true
		if l.peers[replica] == nil {
			ctx, end := context.WithCancel(ctx)
			p := &peer{node: id, wake: make(chan struct{}, 1), end: end}
			l.peers[replica] = p
			go l.serve(ctx, p)
		}
	}
	for replica, p := range l.peers {
		if !there[replica] {
			p.end()
			delete(l.peers, replica)
		}
	}
}

// takesPart reports whether a node is a member, or a former one that a group has not removed yet.
func takesPart(snap *store.Snapshot, node string) bool {
	return snap.Standing(node).Role == holdfast.RoleMember || snap.HasSessionReplica(node)
}

func (l *link) join(id string, g *raftgroup.Group) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.groups[id] = g
}

func (l *link) part(id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.groups, id)
}

// peer returns the node of a replica, or nil.
func (l *link) peer(replica uint64) *peer {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.peers[replica>>seatBits]
}

// connected reports whether the node of a replica can be reached.
func (l *link) connected(replica uint64) bool {
	p := l.peer(replica)
	return p != nil && p.isUp()
}

func (p *peer) isUp() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.up
}

// carrier is the link as one group's Transport.
type carrier struct {
	*link
	id string
}

// detourMark ends the route of a frame whose messages are for one replica on a third node.
const detourMark = "\t"

// Send implements raftgroup.Transport. What cannot reach a node goes by way of another: a leader that is cut from one follower alone leads
// on, and that one's clients would wait until the cut is mended.
func (c carrier) Send(replica uint64, messages []*raftpb.Message) {
	switch p := c.peer(replica); {
	case p == nil:
	case p.isUp():
		c.send(p, c.id, messages)
	default:
		c.send(c.detour(), c.id+detourMark, messages)
	}
}

// detour returns a node that can be reached, or nil. It is the same each time, so that messages stay in order.
func (l *link) detour() (via *peer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.peers {
		if p.isUp() && (via == nil || p.node < via.node) {
			via = p
		}
	}
	return via
}

// send queues a frame. It is lost when p is nil, cannot be reached, or has too much waiting.
func (l *link) send(p *peer, route string, messages []*raftpb.Message) {
	if p == nil {
		return
	}
	p.mu.Lock()
	if p.up && len(p.queue) < maxQueue {
		queue, err := appendFrame(p.queue, route, messages)
		if err == nil {
			p.queue = queue
		} else {
			l.log.Warn("send to another node's session store", "node", p.node, "err", err)
		}
	}
	p.mu.Unlock()
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

const (
	betweenTries = 100 * time.Millisecond // to reach a node
	beatEvery    = 250 * time.Millisecond // a node that is sent messages says that it is there
	// silence is after how long without a beat another connection is tried: after a cut it is there long before the kernel
	// sends again what was lost.
	silence = 6 * beatEvery
	// stuck is how long the first beat, or a write of part bytes, may take.
	stuck = 5 * time.Second
	part  = 1 << 20
)

// serve keeps a connection to a node and sends it what is in its queue, until ctx ends.
func (l *link) serve(ctx context.Context, p *peer) {
	for ctx.Err() == nil {
		if err := l.talk(ctx, p); ctx.Err() == nil {
			l.log.Debug("other node's session store", "node", p.node, "err", err)
		}
		pause.For(ctx, betweenTries) //nolint:errcheck // the loop asks ctx
	}
}

// listen waits for the other end's beats until they cease, and calls up at the first.
func listen(conn net.Conn, up func()) error {
	beats := make([]byte, 64)
	for patience := stuck; ; patience = silence {
		conn.SetReadDeadline(time.Now().Add(patience)) //nolint:errcheck // the read tells
		if _, err := conn.Read(beats); err != nil {
			return fmt.Errorf("wait for a beat: %w", err)
		}
		if patience == stuck {
			up()
		}
	}
}

func (l *link) talk(ctx context.Context, p *peer) error {
	conn, err := l.dial(ctx, p.node, PeerStream)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithCancelCause(ctx)
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	go func() {
		cancel(listen(conn, func() {
			p.mu.Lock()
			p.up, p.queue = true, p.queue[:0]
			p.mu.Unlock()
		}))
	}()
	defer func() {
		cancel(nil)
		p.mu.Lock()
		p.up, p.queue = false, nil
		p.mu.Unlock()
	}()
	var sending []byte
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-p.wake:
		}
		p.mu.Lock()
		sending, p.queue = p.queue, sending[:0]
		p.mu.Unlock()
		if len(sending) == 0 {
			continue
		}
		if _, err := (patient{conn}).Write(sending); err != nil {
			return err
		}
		if cap(sending) > maxQueue {
			sending = nil
		}
	}
}

// ServePeer takes the messages that another node sends over conn, until it ends.
func (h *Host) ServePeer(conn net.Conn) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go beat(ctx, conn)
	in := bufio.NewReaderSize(conn, 64<<10)
	for buf := make([]byte, 0, 64<<10); ; {
		frame, err := readFrame(in, buf)
		if err != nil {
			return fmt.Errorf("read messages of another node's session store: %w", err)
		}
		id, messages, err := parseFrame(frame)
		if err != nil {
			return err
		}
		id, large := strings.CutSuffix(id, snapshotMark)
		if large {
			if len(messages) != 1 || messages[0].GetSnapshot() == nil {
				return errFrame
			}
			if messages[0].Snapshot.Data, err = receive(in); err != nil {
				return fmt.Errorf("read a snapshot of another node's sessions: %w", err)
			}
		}
		h.link.deliver(id, messages)
		if large {
			patient{conn}.Write([]byte{arrived}) //nolint:errcheck // the next read tells
		}
		if cap(frame) <= 1<<20 {
			buf = frame[:0]
		}
	}
}

// deliver gives the messages of a frame to their group, or passes them on: once, so that none goes round.
func (l *link) deliver(route string, messages []*raftpb.Message) {
	if route, onward := strings.CutSuffix(route, detourMark); onward && len(messages) > 0 {
		l.send(l.peer(messages[0].GetTo()), route, messages)
		return
	}
	l.mu.Lock()
	g := l.groups[route]
	l.mu.Unlock()
	if g != nil {
		g.Step(messages)
	}
}

// beat says again and again that this end is there, until ctx ends or conn breaks.
func beat(ctx context.Context, conn net.Conn) {
	ticker := time.NewTicker(beatEvery)
	defer ticker.Stop()
	for {
		conn.SetWriteDeadline(time.Now().Add(stuck)) //nolint:errcheck // the write tells
		if _, err := conn.Write([]byte{alive}); err != nil {
			conn.Close()
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}
