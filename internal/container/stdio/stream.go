package stdio

import (
	"bytes"
	"errors"
	"io"
	"os"
	"sync"
	"syscall"
)

// Stream reads a container's stdout or stderr until all writers have closed it.
type Stream struct {
	name string
	src  *os.File // non-blocking
	log  *Log
	done chan struct{}

	mu    sync.Mutex
	taps  map[*os.File]struct{}
	ended bool

	rest []byte // incomplete last line
}

// NoStream returns a stream that has already ended.
func NoStream() *Stream { return &Stream{done: make(chan struct{}), ended: true} }

// buffers is shared, so that an idle stream holds no buffer.
var buffers = sync.Pool{New: func() any { b := make([]byte, 64<<10); return &b }}

// NewStream returns a stream that reads src, a pipe, FIFO or terminal in non-blocking mode. Call
// Run to start it.
func NewStream(name string, src *os.File, log *Log) *Stream {
	return &Stream{name: name, src: src, log: log, done: make(chan struct{}), taps: map[*os.File]struct{}{}}
}

// Run copies output until EOF, then closes src and the pipes of attached clients.
func (s *Stream) Run() {
	defer close(s.done)
	if s.src == nil {
		return
	}
	defer s.end()
	raw, err := s.src.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Read(func(fd uintptr) bool { return s.drain(int(fd)) }) // closing src interrupts this
}

// Done returns a channel that is closed when Run returns.
func (s *Stream) Done() <-chan struct{} { return s.done }

// Stop ends the stream early. Another process can read the remaining output.
func (s *Stream) Stop() {
	if s.src != nil {
		s.src.Close()
	}
}

// drain reads the available data and reports whether the stream has ended.
func (s *Stream) drain(fd int) bool {
	buf := buffers.Get().(*[]byte)
	defer buffers.Put(buf)
	for {
		n, err := syscall.Read(fd, *buf)
		switch {
		case err == syscall.EINTR:
			continue
		case err == syscall.EAGAIN:
			return false
		case err != nil || n <= 0: // EIO means the terminal's other end is closed
			return true
		}
		s.take((*buf)[:n])
	}
}

func (s *Stream) take(data []byte) {
	s.mu.Lock()
	for tap := range s.taps {
		s.sendLocked(tap, data)
	}
	s.mu.Unlock()
	s.log.write(s.name, s.split(data))
}

// split splits the buffered partial line plus data into entries, and buffers any incomplete last
// line.
func (s *Stream) split(data []byte) (entries []entry) {
	if len(s.rest) > 0 {
		data = append(s.rest, data...)
		s.rest = nil
	}
	for len(data) > 0 {
		line, after, whole := bytes.Cut(data, []byte{'\n'})
		switch {
		case len(line) > MaxLine:
			n := splitPoint(line)
			entries = append(entries, entry{text: line[:n], partial: true})
			after = data[n:]
		case !whole:
			s.rest = bytes.Clone(line)
		default:
			entries = append(entries, entry{text: line})
		}
		data = after
	}
	return entries
}

// end logs the unterminated last line, if any, and closes all files.
func (s *Stream) end() {
	if len(s.rest) > 0 {
		s.log.write(s.name, []entry{{text: s.rest, partial: true}})
		s.rest = nil
	}
	s.src.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
	for tap := range s.taps {
		tap.Close()
	}
	s.taps = nil
}

// Attach returns a pipe that delivers new output. A slow reader misses output; the container never
// waits for it. Close the pipe to detach.
func (s *Stream) Attach() (*os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended {
		w.Close()
		return r, nil
	}
	s.taps[w] = struct{}{}
	return r, nil
}

// sendLocked writes as much of data to tap as fits without blocking.
func (s *Stream) sendLocked(tap *os.File, data []byte) {
	raw, err := tap.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) { err = writeSome(int(fd), data) })
	}
	if err != nil && !errors.Is(err, io.ErrShortWrite) {
		delete(s.taps, tap)
		tap.Close()
	}
}

func writeSome(fd int, data []byte) error {
	for len(data) > 0 {
		n, err := syscall.Write(fd, data)
		switch {
		case err == syscall.EINTR:
		case err == syscall.EAGAIN:
			return io.ErrShortWrite
		case err != nil:
			return err
		default:
			data = data[n:]
		}
	}
	return nil
}
