package eventloop

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/epoll"
)

// Small messages are copied through the loop's buffer with two system calls. Bulk data is spliced
// through a pipe, which also takes two calls but copies nothing. A connection enters bulk mode when
// a read fills the buffer and leaves it when a splice moves less than minSplice.

const (
	pipeSize = 256 << 10
	// minSplice is the size below which copying is cheaper.
	minSplice = 8 << 10
	// pipesMax is how many idle pipes a loop keeps.
	pipesMax = 32
	// pipeRetry is how long bulk data is copied after creating a pipe failed.
	pipeRetry = time.Second
)

// pipe holds bytes to be written to a connection. Pooled pipes are always empty.
type pipe struct {
	from, to int32
	size     int // bytes in the pipe
}

// takePipe returns a pipe, or nil if the caller should copy instead. That happens when the process
// is out of descriptors or its user has exceeded fs.pipe-user-pages-soft (64 MiB), after which new
// pipes hold only two pages.
func (l *loop) takePipe() *pipe {
	if n := len(l.pipes); n > 0 {
		p := l.pipes[n-1]
		l.pipes = l.pipes[:n-1]
		return p
	}
	if l.now < l.noPipes {
		return nil
	}
	if p := newPipe(); p != nil {
		return p
	}
	l.noPipes = l.now + pipeRetry
	return nil
}

func newPipe() *pipe {
	var fds [2]int
	if unix.Pipe2(fds[:], unix.O_NONBLOCK|unix.O_CLOEXEC) != nil {
		return nil
	}
	p := &pipe{from: int32(fds[0]), to: int32(fds[1])}
	_, _ = unix.FcntlInt(uintptr(fds[1]), unix.F_SETPIPE_SZ, pipeSize) // on failure it keeps its size
	if size, err := unix.FcntlInt(uintptr(fds[1]), unix.F_GETPIPE_SZ, 0); err != nil || size < readSize {
		p.close()
		return nil
	}
	return p
}

func (l *loop) putPipe(p *pipe) {
	if p.size == 0 && len(l.pipes) < pipesMax {
		l.pipes = append(l.pipes, p)
		return
	}
	p.close()
}

func (p *pipe) close() {
	unix.Close(int(p.from))
	unix.Close(int(p.to))
}

// spliceFrom splices the available data from c to peer. The results are the same as for read.
func (l *loop) spliceFrom(c, peer *conn) (n int, ok bool) {
	if peer.pipe == nil {
		if peer.pipe = l.takePipe(); peer.pipe == nil {
			c.bulk = false
			return 0, true
		}
	}
	p := peer.pipe
	n, errno := epoll.Splice(c.fd, p.to, pipeSize)
	switch {
	case errno == unix.EINTR:
		return 0, true
	case errno == unix.EAGAIN:
		c.readable = false
		l.putPipe(p)
		peer.pipe = nil
		return 0, true
	case errno != 0:
		return 0, false
	case n == 0:
		c.eof, c.readable = true, false
		return 0, true
	}
	p.size += n
	c.bulk = n >= minSplice
	return n, l.flush(peer)
}

// flushPipe writes the contents of c's pipe. It reports false if the connection is broken.
func (l *loop) flushPipe(c *conn) bool {
	for c.pipe.size > 0 {
		n, errno := epoll.Splice(c.pipe.from, c.fd, c.pipe.size)
		switch {
		case errno == unix.EAGAIN:
			l.arm(c)
			return true
		case errno == unix.EINTR:
			continue
		case errno != 0:
			return false
		}
		c.pipe.size -= n
	}
	return true
}
