package eventloop

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/epoll"
)

// Small messages are copied through the loop's buffer: two calls each. Bulk is spliced through a pipe, which costs two
// calls as well but no copies. A connection is one of bulk from the first read that fills the buffer to the first splice
// that finds little.

const (
	pipeSize = 256 << 10
	// little is what is better copied.
	little = 8 << 10
	// pipesMax is how many pipes a loop keeps for the next bulk.
	pipesMax = 32
	// pipesAgain is for how long bulk is copied after there was no good pipe for it.
	pipesAgain = time.Second
)

// pipe has bytes on their way to a connection. It is empty whenever it is in the loop's pool.
type pipe struct {
	from, to int32
	size     int // of what is in it
}

// takePipe returns nil when copying is better: out of files, or of what the gateway's user may have in pipes. That is 64 MiB
// (fs.pipe-user-pages-soft), and any more of them have room for two pages.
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
	l.noPipes = l.now + pipesAgain
	return nil
}

func newPipe() *pipe {
	var fds [2]int
	if unix.Pipe2(fds[:], unix.O_NONBLOCK|unix.O_CLOEXEC) != nil {
		return nil
	}
	p := &pipe{from: int32(fds[0]), to: int32(fds[1])}
	_, _ = unix.FcntlInt(uintptr(fds[1]), unix.F_SETPIPE_SZ, pipeSize) // or it stays smaller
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

// spliceFrom moves what there is from c towards its peer. Results are read's.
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
	c.bulk = n >= little
	return n, l.flush(peer)
}

// flushPipe writes what is in c's pipe. It reports false when the connection is broken.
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
