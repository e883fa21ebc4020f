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
	socketBuffer = 32 << 10
	socketKeeps  = 64 << 10               // of a message, for the case that its replica goes
	partingTime  = time.Second            // for a replica to close a WebSocket that is to go elsewhere, at least
	healthLook   = 200 * time.Millisecond // between two looks at whether a replica is well
)

var errResume = errors.New("the session's next owner does not take the WebSocket")

// socket is the replicas' end of a WebSocket of an owned session: to its reader and its writer, one each, it is one
// connection, whichever replica owns the session. What a client sent goes to the next owner from the message on that was
// not sent in full; what a replica sent reaches the client in whole messages. Where a session's sockets do not resume, the
// client is told to come again (close code 1012, Service Restart).
type socket struct {
	srv    *Server
	req    *http.Request // the handshake
	x      *exchange     // the socket's own: it has the seat
	ctx    context.Context
	cancel context.CancelFunc
	resume bool

	// Used by the reader.
	from  io.ReadWriteCloser
	scan  websocket.Scanner
	buf   []byte // from the replica
	ready int    // bytes at buf's begin that may be passed on
	split bool   // a frame, or a message, was passed on in part
	over  error  // after ready

	mu      sync.Mutex
	changed *sync.Cond
	to      io.ReadWriteCloser // where the writer writes; nil while the session has no owner
	sent    websocket.Scanner
	pending []byte // what the client sent of a message that was not sent in full
	lost    bool   // more than is kept
	seat    *affinity.Seat
	closed  bool
}

// newSocket returns the socket that begins with up, a connection to x's seat.
func (s *Server) newSocket(r *http.Request, x *exchange, up io.ReadWriteCloser) *socket {
	own, seat := *x, x.seat
	x.seat, own.seat = nil, nil
	k := &socket{srv: s, req: r, x: &own, seat: seat, resume: x.affinity.Resumes(), buf: make([]byte, 0, socketBuffer)}
	k.ctx, k.cancel = context.WithCancel(r.Context())
	k.changed = sync.NewCond(&k.mu)
	k.attach(seat, up)
	return k
}

// attach makes up, a connection to seat's replica, the replica's end.
func (k *socket) attach(seat *affinity.Seat, up io.ReadWriteCloser) {
	k.from, k.scan, k.buf = up, websocket.Scanner{}, k.buf[:0]
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		up.Close()
		return
	}
	if len(k.pending) > 0 {
		up.Write(k.pending) //nolint:errcheck // the reader is told too
	}
	k.to = up
	k.changed.Broadcast()
	go k.attend(seat, up)
}

// attend ends up when its replica is to end, is not well, or has no more to do with the session.
func (k *socket) attend(seat *affinity.Seat, up io.ReadWriteCloser) {
	rep := seat.Replica
	tick := time.NewTicker(healthLook)
	defer tick.Stop()
	for {
		select {
		case <-k.ctx.Done():
			return
		case <-rep.Gone().Done():
			up.Close()
			return
		case <-rep.Leaving().Done():
			k.part(up)
			return
		case <-seat.Lost().Done():
			k.part(up)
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

// part tells a replica that the client goes to another, and gives it time to say its last.
func (k *socket) part(up io.ReadWriteCloser) {
	late := time.AfterFunc(max(partingTime, time.Duration(k.x.route.Sessions.HandOver)), func() { up.Close() })
	context.AfterFunc(k.ctx, func() { late.Stop() })
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.to == up {
		k.to = nil
		if k.sent.Between() {
			up.Write(websocket.Close(websocket.GoingAway, "the session moves", true)) //nolint:errcheck // the reader is told too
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

// fill reads more from the replica, or goes to the next.
func (k *socket) fill() {
	if len(k.buf) == cap(k.buf) { // a long frame: it is passed on as it comes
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
		k.buf = k.buf[:0] // a replica that goes sends nothing of worth beside its close frame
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

// move goes to the session's next owner, or has the client come again.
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
	seat, up, err := k.next()
	if err != nil {
		k.end(err)
		return
	}
	k.attach(seat, up)
	k.buf = append(k.buf, kept...)
	k.ready = len(kept)
}

// end tells the client to come again, if it can be told between two frames, and then is over.
func (k *socket) end(err error) {
	k.over = err
	if !k.split {
		k.buf = append(k.buf[:k.ready], websocket.Close(websocket.ServiceRestart, "come again", false)...)
		k.ready = len(k.buf)
	}
}

// next connects to the session's next owner.
func (k *socket) next() (*affinity.Seat, io.ReadWriteCloser, error) {
	k.sit(nil)
	set := k.srv.cfg.Set
	deadline := set.Now() + k.x.backend.HoldFor(k.srv.cfg.Limits.HoldFor)
	for {
		r := k.req.Clone(k.ctx)
		ep, err := k.x.pick(r, deadline)
		if err != nil {
			return nil, nil, err
		}
		seat := k.x.seat
		k.x.seat = nil
		k.sit(seat)
		k.x.affinity.Resuming(message.HTTP(r.Header))
		resp, err := roundTripper{k.srv}.try(r, k.x, ep)
		if err == nil {
			up, ok := resp.Body.(io.ReadWriteCloser)
			if resp.StatusCode == http.StatusSwitchingProtocols && ok {
				return seat, up, nil
			}
			resp.Body.Close()
			if resp.StatusCode != http.StatusMisdirectedRequest {
				return nil, nil, errResume
			}
			seat.Mistaken()
		} else {
			ep.Done()
			if errors.As(err, new(dialError)) {
				ep.Refused(set.Now())
			}
		}
		if k.ctx.Err() != nil || set.Now() >= deadline {
			return nil, nil, errResume
		}
		k.sit(nil)
	}
}

// sit leaves the seat that the socket has for another.
func (k *socket) sit(seat *affinity.Seat) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.seat.Leave()
	if k.seat = seat; k.closed {
		k.seat.Leave()
		k.seat = nil
	}
}

// Write sends what the client sent to the session's owner, as soon as there is one.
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
		k.to = nil // the reader finds out too; the next owner gets what is pending
		k.lost = k.lost || len(k.pending) > socketKeeps
		return len(p), nil
	}
	if messages > 0 {
		k.pending = k.pending[:copy(k.pending, p[messages:])]
		k.lost = false
	}
	if len(k.pending) > socketKeeps {
		k.pending, k.lost = k.pending[:0], true
	}
	return len(p), nil
}

// Close ends the client's part.
func (k *socket) Close() error {
	k.cancel()
	k.mu.Lock()
	defer k.mu.Unlock()
	k.closed = true
	k.seat.Leave()
	k.seat = nil
	if k.to != nil {
		k.to.Close()
	}
	k.changed.Broadcast()
	return nil
}
