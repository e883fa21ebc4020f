package api

import (
	"encoding/binary"
	"io"
	"sync"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// stdinWindow is the flow control window for stdin: the most bytes sent but not yet consumed by the process. At the
// limit the client waits for frameStdinAck, so a process that does not read never blocks later frames.
const stdinWindow = 256 << 10

// stdinQueue buffers stdin on the server, so that the connection is read without waiting for the process.
type stdinQueue struct {
	mu           sync.Mutex
	more         *sync.Cond
	buf          []byte
	pending      int  // unconsumed bytes, including those being written
	closed       bool // the client closed stdin; the process gets EOF
	disconnected bool // the client disconnected; no EOF is sent, because an attached process keeps running
}

func newStdinQueue() *stdinQueue {
	q := &stdinQueue{}
	q.more = sync.NewCond(&q.mu)
	return q
}

// add queues p. It returns ErrInvalid if the client exceeded the window.
func (q *stdinQueue) add(p []byte) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.pending+len(p) > stdinWindow {
		return holdfast.Errorf(holdfast.ErrInvalid, "more than %d bytes of standard input in flight", stdinWindow)
	}
	q.pending += len(p)
	q.buf = append(q.buf, p...)
	q.more.Signal()
	return nil
}

// close sends EOF after the queued input.
func (q *stdinQueue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.more.Signal()
}

// disconnect stops feed without sending EOF.
func (q *stdinQueue) disconnect() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.disconnected = true
	q.more.Signal()
}

// feed writes queued input to in, and calls taken after each write. It returns when the queue is closed and empty, when
// the client has disconnected, or when a write fails. Unconsumed input is never acknowledged; the client gets the exit
// frame instead.
func (q *stdinQueue) feed(in io.WriteCloser, taken func(n int)) {
	for {
		p, left := q.next()
		if left {
			return
		}
		if p == nil {
			if in != nil {
				_ = in.Close()
			}
			return
		}
		if in != nil {
			if _, err := in.Write(p); err != nil {
				return
			}
		}
		q.mu.Lock()
		q.pending -= len(p)
		q.mu.Unlock()
		taken(len(p)) // after updating the count, because the client may send more at once
	}
}

// next waits for input. It returns nil at EOF.
func (q *stdinQueue) next() (p []byte, left bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.buf) == 0 && !q.closed && !q.disconnected {
		q.more.Wait()
	}
	p, q.buf = q.buf, nil
	return p, q.disconnected
}

// stdinWriter is the client's writer for the process's stdin.
type stdinWriter struct {
	out  *frameWriter
	mu   sync.Mutex
	more *sync.Cond
	free int // bytes left in the window
	gone bool
}

func newStdinWriter(out *frameWriter) *stdinWriter {
	s := &stdinWriter{out: out, free: stdinWindow}
	s.more = sync.NewCond(&s.mu)
	return s
}

// Write sends p, blocking while the window is full. It returns io.ErrClosedPipe if the process exited or the connection
// closed; Wait reports which.
func (s *stdinWriter) Write(p []byte) (int, error) {
	total := 0
	for len(p) > 0 {
		n, err := s.reserve(min(len(p), maxPayload))
		if err != nil {
			return total, err
		}
		if s.out.send(frame{Type: frameStdin, Payload: p[:n]}) != nil {
			return total, io.ErrClosedPipe
		}
		total += n
		p = p[n:]
	}
	return total, nil
}

func (s *stdinWriter) reserve(want int) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.free == 0 && !s.gone {
		s.more.Wait()
	}
	if s.gone {
		return 0, io.ErrClosedPipe
	}
	n := min(want, s.free)
	s.free -= n
	return n, nil
}

func (s *stdinWriter) ack(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.free += n
	s.more.Broadcast()
}

// end unblocks Write after the process has exited or the connection has closed.
func (s *stdinWriter) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gone = true
	s.more.Broadcast()
}

// Close sends EOF to the process.
func (s *stdinWriter) Close() error { return s.out.send(frame{Type: frameCloseStdin}) }

func stdinAckFrame(n int) frame {
	return frame{Type: frameStdinAck, Payload: binary.BigEndian.AppendUint32(nil, uint32(n))}
}

func (f frame) acked() int { return int(binary.BigEndian.Uint32(f.Payload)) }
