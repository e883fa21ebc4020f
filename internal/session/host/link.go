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

	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A frame carries messages of one group. It consists of the length of the rest (4 bytes), the
// length of the group's route (1 byte), the route, and the messages, each prefixed by its length (4
// bytes). Numbers are big-endian.
const (
	maxFrame = 1 << 30 // far more than a full queue
	maxQueue = 64 << 20
)

var errFrame = errors.New("invalid session store frame")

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
		return nil, fmt.Errorf("encode message: %d bytes exceed the limit", len(to)-at-4)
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
	frame = buf[:0] // grow as data arrives, so a false length cannot force a large allocation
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
	peers  map[uint64]*peer            // by the high bits of the Raft ID
}

// peer is the send queue for another node.
type peer struct {
	node string
	wake chan struct{}
	end  context.CancelFunc

	mu    sync.Mutex
	queue []byte
	up    bool
	idle  net.Conn // the connection, while its goroutine is not writing
}

func newLink(node string, dial func(context.Context, string, string) (net.Conn, error), log *slog.Logger) *link {
	return &link{node: node, dial: dial, log: log, groups: map[string]*raftgroup.Group{}, peers: map[uint64]*peer{}}
}

// follow updates the set of peers to the other nodes that take part in groups. A node that takes no
// part has no peers.
func (l *link) follow(ctx context.Context, snap *store.Snapshot) {
	l.mu.Lock()
	defer l.mu.Unlock()
	there := map[uint64]bool{}
	for id := range snap.Nodes.All("") {
		if id == l.node || !TakesPart(snap, l.node) || !TakesPart(snap, id) {
			continue
		}
		replica := replicaOf(id) >> incarnationBits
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

// TakesPart reports whether a node is a member, or a former one that a group has not removed yet.
func TakesPart(snap *store.Snapshot, node string) bool {
	return !snap.Removed(node) && (snap.NodeStatus(node).Role == holdfast.RoleMember || snap.HasSessionReplica(node))
}

func (l *link) addGroup(id string, g *raftgroup.Group) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.groups[id] = g
}

func (l *link) removeGroup(id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.groups, id)
}

// peer returns the node of a replica, or nil.
func (l *link) peer(replica uint64) *peer {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.peers[replica>>incarnationBits]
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

// transport adapts the link to one group's raftgroup.Transport.
type transport struct {
	*link
	id string
}

// detourMark ends the route of a frame whose messages are for one replica on a third node.
const detourMark = "\t"

// Send implements raftgroup.Transport. Messages for an unreachable node are routed through a third
// node. Otherwise a leader that is partitioned from one follower would stay leader, and that
// follower's clients would wait until the partition heals.
func (c transport) Send(replica uint64, messages []*raftpb.Message) {
	switch p := c.peer(replica); {
	case p == nil:
	case p.isUp():
		c.send(p, c.id, messages)
	default:
		c.send(c.detour(), c.id+detourMark, messages)
	}
}

// detour returns a reachable node, or nil. It always picks the same one, so that messages stay in
// order.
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

// buffered is a connection that knows whether it can write n bytes without blocking.
type buffered interface{ Fits(n int) bool }

// send writes or queues a frame. It drops the frame if p is nil or unreachable, or its queue is full.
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
	defer p.mu.Unlock()
	if conn, ok := p.idle.(buffered); ok && len(p.queue) > 0 && conn.Fits(len(p.queue)) { // saves waking a thread
		if _, err := (deadlineConn{p.idle}).Write(p.queue); err != nil {
			go p.idle.Close() // readHeartbeats then ends the stream
			p.up = false
		}
		p.queue = p.queue[:0]
		return
	}
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

const (
	redialDelay    = 100 * time.Millisecond // between connection attempts
	heartbeatEvery = 250 * time.Millisecond // sent by the receiving side of a connection
	// heartbeatTimeout is how long to wait for a heartbeat before reconnecting. After a partition,
	// a new connection works long before the kernel retransmits on the old one.
	heartbeatTimeout = 6 * heartbeatEvery
	// stallTimeout limits the wait for the first heartbeat, and each write of chunkSize bytes.
	stallTimeout = 5 * time.Second
	chunkSize    = 1 << 20
)

// serve maintains a connection to p and sends its queue until ctx is done.
func (l *link) serve(ctx context.Context, p *peer) {
	for ctx.Err() == nil {
		if err := l.stream(ctx, p); ctx.Err() == nil {
			l.log.Debug("stream to another node's session store", "node", p.node, "err", err)
		}
		pause.For(ctx, redialDelay) //nolint:errcheck // the loop checks ctx
	}
}

// readHeartbeats reads the peer's heartbeats until they stop. It calls up on the first one.
func readHeartbeats(conn net.Conn, up func()) error {
	beats := make([]byte, 64)
	for timeout := stallTimeout; ; timeout = heartbeatTimeout {
		conn.SetReadDeadline(time.Now().Add(timeout)) //nolint:errcheck // the read reports it
		if _, err := conn.Read(beats); err != nil {
			return fmt.Errorf("wait for a heartbeat: %w", err)
		}
		if timeout == stallTimeout {
			up()
		}
	}
}

func (l *link) stream(ctx context.Context, p *peer) error {
	conn, err := l.dial(ctx, p.node, PeerStream)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithCancelCause(ctx)
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	go func() {
		cancel(readHeartbeats(conn, func() {
			p.mu.Lock()
			p.up, p.queue = true, p.queue[:0]
			p.mu.Unlock()
		}))
	}()
	defer func() {
		cancel(nil)
		p.mu.Lock()
		p.up, p.queue, p.idle = false, nil, nil
		p.mu.Unlock()
	}()
	var sending []byte
	for {
		p.mu.Lock()
		p.idle = conn
		p.mu.Unlock()
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-p.wake:
		}
		p.mu.Lock()
		sending, p.queue, p.idle = p.queue, sending[:0], nil
		p.mu.Unlock()
		if len(sending) == 0 {
			continue
		}
		if _, err := (deadlineConn{conn}).Write(sending); err != nil {
			return err
		}
		if cap(sending) > maxQueue {
			sending = nil
		}
	}
}

// ServePeer receives another node's Raft messages until conn closes.
func (h *Host) ServePeer(conn net.Conn) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go sendHeartbeats(ctx, conn)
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
			deadlineConn{conn}.Write([]byte{snapshotAck}) //nolint:errcheck // the next read reports it
		}
		if cap(frame) <= 1<<20 {
			buf = frame[:0]
		}
	}
}

// deliver passes a frame's messages to their group, or forwards a detour frame. A frame is
// forwarded only once, so it cannot loop.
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

// sendHeartbeats writes heartbeats until ctx is done or conn breaks.
func sendHeartbeats(ctx context.Context, conn net.Conn) {
	for {
		conn.SetWriteDeadline(time.Now().Add(stallTimeout)) //nolint:errcheck // the write reports it
		if _, err := conn.Write([]byte{heartbeatByte}); err != nil {
			conn.Close()
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause.Aligned(heartbeatEvery)):
		}
	}
}
