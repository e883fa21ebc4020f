package session

import (
	"context"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/resp"
	"github.com/holdfast/holdfast/internal/sys/epoll"
)

// loop is one event loop: a goroutine with connections and buffers of its own.
type loop struct {
	srv   *Server
	epoll int
	mail  *epoll.Mailbox
	now   int64 // ms since 1970, of this round

	conns     []*conn // by fd
	listening map[int32]bool
	gen       uint32

	in     []byte // what is read
	out    []byte // replies to the connection that is being served
	parser resp.Parser
	call   keyspace.Call
	held   *keyspace.Space
	name   []byte // of the last command, as it came
	cmd    *keyspace.Command
	open   []*batch // of this round
	spare  []*batch
	usual  int // bytes of a batch, of late

	heir       func(Bequest) // set: nothing is served any more
	bequeathed func()        // to be called when all connections have gone there
}

const readSize = 64 << 10

func newLoop(srv *Server) (*loop, error) {
	poll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	mail, err := epoll.NewMailbox(poll)
	if err != nil {
		unix.Close(poll)
		return nil, err
	}
	l := &loop{srv: srv, epoll: poll, mail: mail, listening: map[int32]bool{}, in: make([]byte, readSize)}
	return l, nil
}

func (l *loop) destroy() {
	l.mail.Close()
	unix.Close(l.epoll)
}

// post has f run by the loop, unless the loop has ended. It may be called from anywhere, under any lock but the mail's.
func (l *loop) post(f func()) { l.mail.Post(f) }

// The scheduler is given a turn before it would take one by force; after a round with this many events, more are likely.
const (
	goschedEvery = 8 * time.Millisecond
	worthPolling = 4
)

// run serves until ctx ends.
func (l *loop) run(ctx context.Context) {
	defer l.destroy()
	events := make([]unix.EpollEvent, 512)
	n, turn := 0, time.Now()
	for ctx.Err() == nil {
		busy := n >= worthPolling
		n = 0
		if busy {
			if now := time.Now(); now.Sub(turn) > goschedEvery {
				turn = now
				runtime.Gosched()
			}
			n = epoll.Poll(l.epoll, events)
		}
		if n == 0 {
			var err error
			if n, err = unix.EpollWait(l.epoll, events, -1); err != nil {
				n = 0
			}
		}
		l.now = l.srv.cfg.Now().UnixMilli()
		for i := range events[:n] {
			l.handle(&events[i])
		}
		l.submit()
		if l.heir != nil {
			l.bequeath()
		}
	}
	for _, c := range l.conns {
		if c != nil {
			l.close(c)
		}
	}
	for fd := range l.listening {
		closeFD(fd)
	}
}

func (l *loop) handle(ev *unix.EpollEvent) {
	if ev.Fd == l.mail.FD {
		l.mail.Read()
		return
	}
	if l.listening[ev.Fd] && ev.Pad == 0 {
		l.acceptAll(ev.Fd)
		return
	}
	if int(ev.Fd) >= len(l.conns) {
		return
	}
	c := l.conns[ev.Fd]
	if c == nil || c.gen != uint32(ev.Pad) {
		return // closed while the round was being worked on
	}
	if ev.Events&unix.EPOLLOUT != 0 {
		if !l.flush(c) {
			return
		}
		l.resume(c)
	}
	if ev.Events&(unix.EPOLLHUP|unix.EPOLLERR) != 0 || ev.Events&unix.EPOLLRDHUP != 0 && c.blocked != nil {
		l.close(c)
	} else if ev.Events&unix.EPOLLIN != 0 && c.gen != 0 {
		l.readable(c)
	}
}

func (l *loop) listen(fd int32) {
	if err := epoll.Add(l.epoll, fd, 0, unix.EPOLLIN); err != nil {
		l.srv.cfg.Log.Error("watch listening socket", "err", err)
		closeFD(fd)
		return
	}
	l.listening[fd] = true
}

func (l *loop) unlisten(fd int32) {
	if l.listening[fd] {
		delete(l.listening, fd)
		closeFD(fd)
	}
}

// acceptPause is how long nothing is accepted after files or memory ran out.
const acceptPause = 50 * time.Millisecond

func (l *loop) acceptAll(fd int32) {
	var from unix.RawSockaddrAny
	for range 64 { // the event comes again while there are more
		at, errno := epoll.Accept(fd, &from)
		switch errno {
		case 0:
		case unix.EMFILE, unix.ENFILE, unix.ENOBUFS, unix.ENOMEM:
			l.srv.cfg.Log.Warn("out of files or memory: accepting no connections for a moment")
			_ = epoll.Mod(l.epoll, fd, 0, 0)
			time.AfterFunc(acceptPause, func() {
				l.post(func() {
					if l.listening[fd] {
						_ = epoll.Mod(l.epoll, fd, 0, unix.EPOLLIN)
					}
				})
			})
			return
		case unix.ECONNABORTED, unix.EINTR:
			continue
		default:
			return
		}
		l.opened(at, epoll.AddrOf(&from))
	}
}

// hold takes the lock of a space, for all commands in a row that need it.
func (l *loop) hold(s *keyspace.Space) {
	if l.held != s {
		l.letGo()
		s.Lock()
		l.held = s
	}
}

func (l *loop) letGo() {
	if l.held != nil {
		l.held.Unlock()
		l.held = nil
	}
}

func (l *loop) each(which func(*conn) bool, f func(*conn)) {
	for _, c := range l.conns {
		if c != nil && which(c) {
			f(c)
		}
	}
}
