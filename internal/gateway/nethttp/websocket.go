package nethttp

import (
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/websocket"
)

const (
	socketBuffer   = 32 << 10
	maxPending     = 64 << 10               // bytes of a message kept for resending to the next owner
	closeTimeout   = time.Second            // minimum time for a replica to close a WebSocket that is moving
	healthInterval = 200 * time.Millisecond // interval between readiness checks
)

var errResume = errors.New("the session's next owner refused the WebSocket")

// socket is the replica side of a WebSocket with an owned session. To its one reader and one writer
// it is a single connection, even when the session changes owner. The next owner receives the
// client's data starting with the first message that was not sent completely. The client receives
// only whole messages. If the session's sockets do not resume, the client is told to reconnect
// (close code 1012, Service Restart).
type socket struct {
	srv    *Server
	req    *http.Request // the handshake
	x      *exchange     // a private copy
	ctx    context.Context
	cancel context.CancelFunc
	resume bool

	// Used by the reader.
	from  io.ReadWriteCloser
	scan  websocket.Scanner
	buf   []byte // from the replica
	ready int    // bytes at the start of buf that can be forwarded
	split bool   // part of a frame or message has been forwarded
	over  error  // returned after the ready bytes

	mu         sync.Mutex
	changed    *sync.Cond
	to         io.ReadWriteCloser // the writer's target; nil while the session has no owner
	sent       websocket.Scanner
	pending    []byte // the client's incompletely sent message
	lost       bool   // that message exceeded maxPending
	assignment *affinity.Assignment
	closed     bool
}

// newSocket returns a socket whose first connection is up, to x's assigned replica.
func (s *Server) newSocket(r *http.Request, x *exchange, up io.ReadWriteCloser) *socket {
	own, assignment := *x, x.assignment
	x.assignment, own.assignment = nil, nil
	k := &socket{srv: s, req: r, x: &own, assignment: assignment, resume: x.affinity.Resumes(), buf: make([]byte, 0, socketBuffer)}
	k.ctx, k.cancel = context.WithCancel(r.Context())
	k.changed = sync.NewCond(&k.mu)
	k.attach(assignment, up)
	return k
}

// attach makes up, a connection to the assigned replica, the current connection.
func (k *socket) attach(assignment *affinity.Assignment, up io.ReadWriteCloser) {
	k.from, k.scan, k.buf = up, websocket.Scanner{}, k.buf[:0]
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		up.Close()
		return
	}
	if len(k.pending) > 0 {
		up.Write(k.pending) //nolint:errcheck // the reader sees the error too
	}
	k.to = up
	k.changed.Broadcast()
	go k.monitor(assignment, up)
}

// monitor ends up when its replica drains, becomes unready, or loses the session.
func (k *socket) monitor(assignment *affinity.Assignment, up io.ReadWriteCloser) {
	rep := assignment.Replica
	tick := time.NewTicker(healthInterval)
	defer tick.Stop()
	for {
		select {
		case <-k.ctx.Done():
			return
		case <-rep.Gone().Done():
			up.Close()
			return
		case <-rep.Leaving().Done():
			k.detach(up)
			return
		case <-assignment.Lost().Done():
			k.detach(up)
			return
		case <-tick.C:
			if !k.uses(up) {
				return
			}
			if !rep.Ready() && rep.Leaving().Err() == nil {
				up.Close()
				return
			}
		}
	}
}

func (k *socket) uses(up io.ReadWriteCloser) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.to == up
}

// detach tells a replica that the client is moving and gives it time to send its last messages.
func (k *socket) detach(up io.ReadWriteCloser) {
	late := time.AfterFunc(max(closeTimeout, time.Duration(k.x.route.Sessions.HandOver)), func() { up.Close() })
	context.AfterFunc(k.ctx, func() { late.Stop() })
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.to == up {
		k.to = nil
		if k.sent.Between() {
			up.Write(websocket.Close(websocket.GoingAway, "the session is moving", true)) //nolint:errcheck // the reader sees the error too
		}
	}
}

// Read reads what replicas send to the client.
func (k *socket) Read(p []byte) (int, error) {
	for {
		if k.ready > 0 {
			n := copy(p, k.buf[:k.ready])
			k.buf = k.buf[:copy(k.buf, k.buf[n:])]
			k.ready -= n
			return n, nil
		}
		if k.over != nil {
			return 0, k.over
		}
		k.fill()
	}
}

// fill reads more from the replica, or moves to the next owner.
func (k *socket) fill() {
	if len(k.buf) == cap(k.buf) { // a frame larger than buf is streamed
		k.ready, k.split = len(k.buf), true
		return
	}
	at := len(k.buf)
	n, err := k.from.Read(k.buf[at:cap(k.buf)])
	k.buf = k.buf[:at+n]
	frames, messages, code, bad := k.scan.Scan(k.buf[at:])
	switch {
	case bad != nil:
		k.end(bad)
	case code != 0 && k.resume && (code == websocket.GoingAway || code == websocket.ServiceRestart):
		k.buf = k.buf[:0] // a departing replica sends nothing useful with its close frame
		k.move()
	case code != 0:
		k.buf = k.buf[:at+frames]
		k.ready, k.over = len(k.buf), io.EOF
	case frames > 0:
		k.ready, k.split = at+frames, messages < frames
	}
	if err != nil && code == 0 && bad == nil {
		k.buf = k.buf[:k.ready]
		k.move()
	}
}

// move switches to the session's next owner, or tells the client to reconnect.
func (k *socket) move() {
	k.mu.Lock()
	k.to = nil
	stays := k.resume && !k.split && !k.lost && !k.closed
	k.mu.Unlock()
	k.from.Close()
	kept := append([]byte(nil), k.buf[:k.ready]...)
	if !stays {
		k.end(io.EOF)
		return
	}
	assignment, up, err := k.next()
	if err != nil {
		k.end(err)
		return
	}
	k.attach(assignment, up)
	k.buf = append(k.buf, kept...)
	k.ready = len(kept)
}

// end ends the socket. If the client is between frames, it is told to reconnect.
func (k *socket) end(err error) {
	k.over = err
	if !k.split {
		k.buf = append(k.buf[:k.ready], websocket.Close(websocket.ServiceRestart, "please reconnect", false)...)
		k.ready = len(k.buf)
	}
}

// next connects to the session's next owner.
func (k *socket) next() (*affinity.Assignment, io.ReadWriteCloser, error) {
	k.setAssignment(nil)
	set := k.srv.cfg.Set
	deadline := set.Now() + k.x.backend.HoldFor(k.srv.cfg.Limits.HoldFor)
	for {
		r := k.req.Clone(k.ctx)
		ep, err := k.x.pick(r, deadline)
		if err != nil {
			return nil, nil, err
		}
		assignment := k.x.assignment
		k.x.assignment = nil
		k.setAssignment(assignment)
		k.x.affinity.Resuming(message.HTTP(r.Header))
		resp, err := roundTripper{k.srv}.try(r, k.x, ep)
		if err == nil {
			up, ok := resp.Body.(io.ReadWriteCloser)
			if resp.StatusCode == http.StatusSwitchingProtocols && ok {
				return assignment, up, nil
			}
			resp.Body.Close()
			if resp.StatusCode != http.StatusMisdirectedRequest {
				return nil, nil, errResume
			}
			assignment.Invalidate()
		} else {
			ep.Done()
			if errors.As(err, new(dialError)) {
				ep.Refused(set.Now())
			}
		}
		if k.ctx.Err() != nil || set.Now() >= deadline {
			return nil, nil, errResume
		}
		k.setAssignment(nil)
	}
}

// setAssignment replaces the socket's assignment and releases the old one.
func (k *socket) setAssignment(assignment *affinity.Assignment) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.assignment.Leave()
	if k.assignment = assignment; k.closed {
		k.assignment.Leave()
		k.assignment = nil
	}
}

// Write sends the client's data to the session's owner, waiting until there is one.
func (k *socket) Write(p []byte) (int, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for k.to == nil && !k.closed {
		k.changed.Wait()
	}
	if k.closed {
		return 0, io.ErrClosedPipe
	}
	_, messages, _, err := k.sent.Scan(p)
	if err != nil {
		return 0, err
	}
	k.pending = append(k.pending, p...)
	if _, err := k.to.Write(p); err != nil {
		k.to = nil // the reader fails too; the next owner gets the pending data
		k.lost = k.lost || len(k.pending) > maxPending
		return len(p), nil
	}
	if messages > 0 {
		k.pending = k.pending[:copy(k.pending, p[messages:])]
		k.lost = false
	}
	if len(k.pending) > maxPending {
		k.pending, k.lost = k.pending[:0], true
	}
	return len(p), nil
}

// Close closes the socket and releases its assignment.
func (k *socket) Close() error {
	k.cancel()
	k.mu.Lock()
	defer k.mu.Unlock()
	k.closed = true
	k.assignment.Leave()
	k.assignment = nil
	if k.to != nil {
		k.to.Close()
	}
	k.changed.Broadcast()
	return nil
}
