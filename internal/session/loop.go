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
	now   time.Time // the start of this iteration

	conns     []*conn // by fd
	listening map[int32]bool
	gen       uint32

	in        []byte // read buffer
	out       []byte // replies to the connection that is being served
	parser    resp.Parser
	call      keyspace.Call
	locked    *keyspace.Space
	name      []byte // of the last command, as received
	cmd       *keyspace.Command
	open      []*batch // batches of this iteration
	spare     []*batch
	batchHint int // recent batch size in bytes

	spent     map[*service]int // work in this iteration
	lateReads []*batch         // confirmed, and waiting for their service's turn

	pops int // blocking pops, and their undoing, in the log

	successor    func(ConnState) // set during a handover; no more commands are served
	handoverDone func()          // called once all connections are handed over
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
	l := &loop{srv: srv, epoll: poll, mail: mail, listening: map[int32]bool{}, spent: map[*service]int{}, in: make([]byte, readSize)}
	return l, nil
}

func (l *loop) destroy() {
	l.mail.Close()
	unix.Close(l.epoll)
}

// post runs f on the loop, unless the loop has stopped. It may be called from any goroutine, under
// any lock but the mailbox's.
func (l *loop) post(f func()) { l.mail.Post(f) }

// The loop yields every goschedEvery, before the scheduler would preempt it. After an iteration
// with worthPolling events, more are likely, so it polls without blocking.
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
		busy := n >= worthPolling || len(l.lateReads) > 0
		n = 0
		if busy {
			if now := time.Now(); now.Sub(turn) > goschedEvery {
				turn = now
				runtime.Gosched()
			}
			n = epoll.Poll(l.epoll, events)
		}
		if n == 0 && len(l.lateReads) == 0 {
			var err error
			if n, err = unix.EpollWait(l.epoll, events, -1); err != nil {
				n = 0
			}
		}
		l.now = time.Now()
		l.nextTurn()
		for i := range events[:n] {
			l.handle(&events[i])
		}
		l.submit()
		if l.successor != nil {
			l.handOverIdle()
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
		return // closed earlier in this iteration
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

// acceptPause is how long to stop accepting after running out of file descriptors or memory.
const acceptPause = 50 * time.Millisecond

func (l *loop) acceptAll(fd int32) {
	var from unix.RawSockaddrAny
	for range 64 { // the event fires again if more are pending
		at, errno := epoll.Accept(fd, &from)
		switch errno {
		case 0:
		case unix.EMFILE, unix.ENFILE, unix.ENOBUFS, unix.ENOMEM:
			l.srv.cfg.Log.Warn("out of file descriptors or memory: temporarily not accepting connections")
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

// lock locks a keyspace. Consecutive commands on it share one acquisition.
func (l *loop) lock(v *service) {
	if l.locked == v.space {
		return
	}
	if l.unlock(); !v.space.TryLock() {
		began := time.Now()
		v.space.Lock()
		l.spendSince(v, began)
	}
	l.locked = v.space
}

func (l *loop) unlock() {
	if l.locked != nil {
		l.locked.Unlock()
		l.locked = nil
	}
}

func (l *loop) each(which func(*conn) bool, f func(*conn)) {
	for _, c := range l.conns {
		if c != nil && which(c) {
			f(c)
		}
	}
}
