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
	// Redirect, if set before Run, receives the output instead of the log and attached clients.
	Redirect io.Writer

	name string
	src  *os.File // non-blocking
	log  *Log
	done chan struct{}

	mu    sync.Mutex
	taps  map[*os.File]*os.File // pipes of attached clients: the write end for each read end
	ended bool

	rest []byte // incomplete last line
}

// buffers is shared, so that an idle stream holds no buffer.
var buffers = sync.Pool{New: func() any { b := make([]byte, 64<<10); return &b }}

// NewStream returns a stream that reads src, a pipe, FIFO or terminal in non-blocking mode. Call
// Run to start it. With a nil src, Run ends the stream immediately.
func NewStream(name string, src *os.File, log *Log) *Stream {
	return &Stream{name: name, src: src, log: log, done: make(chan struct{}), taps: map[*os.File]*os.File{}}
}

// Run copies output until EOF, then closes src and the pipes of attached clients.
func (s *Stream) Run() {
	defer close(s.done)
	defer s.end()
	raw, err := s.src.SyscallConn()
	if err != nil {
		return
	}
	// Stop takes effect only between calls of raw.Read, so each call reads once.
	var readErr error
	read := func(fd uintptr) bool {
		readErr = s.read(int(fd))
		return !errors.Is(readErr, syscall.EAGAIN)
	}
	for err == nil && (readErr == nil || errors.Is(readErr, syscall.EINTR)) {
		err = raw.Read(read)
	}
}

// Done returns a channel that is closed when Run returns.
func (s *Stream) Done() <-chan struct{} { return s.done }

// Stop ends the stream early. Another process can read the remaining output.
func (s *Stream) Stop() { s.src.Close() }

// read copies one buffer of output. At the end it returns io.EOF, or EIO for a terminal.
func (s *Stream) read(fd int) error {
	buf := buffers.Get().(*[]byte)
	defer buffers.Put(buf)
	n, err := syscall.Read(fd, *buf)
	if err != nil {
		return err
	}
	if n == 0 {
		return io.EOF
	}
	_, err = s.Write((*buf)[:n])
	return err
}

// Write delivers data as if it had been read from the source. Calls must not overlap with each other or with Run.
func (s *Stream) Write(data []byte) (int, error) {
	if s.Redirect != nil {
		return s.Redirect.Write(data)
	}
	s.mu.Lock()
	for r, w := range s.taps {
		if err := send(w, data); err != nil {
			s.detachLocked(r)
		}
	}
	s.mu.Unlock()
	s.log.write(s.name, s.split(data))
	return len(data), nil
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
	for r := range s.taps {
		s.detachLocked(r)
	}
}

// Attach returns a pipe that delivers new output. A slow reader misses output; the container never
// waits for it. The caller must close the pipe.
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
	s.taps[r] = w
	return r, nil
}

// Detach ends delivery to a pipe that Attach returned. Without it, the stream notices a closed pipe
// only on the next output.
func (s *Stream) Detach(r *os.File) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.detachLocked(r)
}

func (s *Stream) detachLocked(r *os.File) {
	if w := s.taps[r]; w != nil {
		w.Close()
		delete(s.taps, r)
	}
}

// send writes as much of data to w as fits without blocking, and drops the rest.
func send(w *os.File, data []byte) error {
	raw, err := w.SyscallConn()
	if err != nil {
		return err
	}
	if cerr := raw.Control(func(fd uintptr) { err = writeSome(int(fd), data) }); cerr != nil {
		return cerr
	}
	return err
}

func writeSome(fd int, data []byte) error {
	for len(data) > 0 {
		n, err := syscall.Write(fd, data)
		switch {
		case err == syscall.EINTR:
		case err == syscall.EAGAIN:
			return nil
		case err != nil:
			return err
		default:
			data = data[n:]
		}
	}
	return nil
}
