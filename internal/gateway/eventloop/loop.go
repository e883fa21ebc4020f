package eventloop

import (
	"context"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/http1"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/static"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/epoll"
)

// loop is one event loop: a goroutine with its own connections, pools and buffers.
type loop struct {
	srv   *Server
	epoll int
	mail  *epoll.Mailbox
	now   time.Duration

	conns   []*conn // by fd
	live    int
	gen     uint32
	free    *conn
	buffers [][]byte
	pipes   []*pipe
	noPipes time.Duration // no pipes are created before this time
	xfree   *exchange
	wheel   wheel
	pools   map[*upstream.Endpoint]*pool
	sites   map[int32]*site // by listening fd
	todo    []connRef
	random  uint64
	serial  uint64 // last exchange ID

	lastProxyWarning time.Duration // when an invalid PROXY header was last logged; 0 if never
	handshakes       int           // in progress
	hellos           []connRef     // waiting for a handshake slot

	muxes muxes

	fromClients *epoll.Batch // UDP; nil until the first UDP listener
	toClients   *epoll.Batch
	replies     int   // in toClients
	repliesOf   *site // the listener whose socket sends them

	frontBuf     []byte // read buffer for clients
	backBuf      []byte // read buffer for replicas
	head         []byte // scratch space for a response head
	plain        []byte // plaintext gathered for encryption
	records      []byte // TLS records to send
	vector       epoll.Vector
	staticReq    static.Request // scratch request for a static site
	date         date
	freeFiles    []*fileBody     // free list
	freeContexts *requestContext // free list
	fields       message.Fields  // scratch fields for the head being written
	req          http1.Request
	resp         http1.Response
}

const readSize = 64 << 10

func newLoop(srv *Server, seed uint64) (*loop, error) {
	poll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	mail, err := epoll.NewMailbox(poll)
	if err != nil {
		unix.Close(poll)
		return nil, err
	}
	l := &loop{
		srv: srv, epoll: poll, mail: mail, random: seed | 1,
		pools:    map[*upstream.Endpoint]*pool{},
		sites:    map[int32]*site{},
		frontBuf: make([]byte, readSize), backBuf: make([]byte, readSize), head: make([]byte, 0, 8<<10),
		muxes: newMuxes(srv.cfg.Limits.HeadBytes),
	}
	l.req.TakeTrace = srv.cfg.Tracer != nil
	return l, nil
}

func (l *loop) destroy() {
	l.mail.Close()
	for _, p := range l.pipes {
		p.close()
	}
	unix.Close(l.epoll)
}

// post runs f on the loop, unless the loop has exited. Safe for concurrent use.
func (l *loop) post(f func()) { l.mail.Post(f) }

// goschedEvery is how long the loop runs without yielding to the Go scheduler. After 10 ms the
// runtime would preempt it and then monitor the process more often, which costs CPU.
const goschedEvery = 8 * time.Millisecond

// worthPolling is the number of events in one iteration from which more are likely to be ready. A
// non-blocking poll then avoids the scheduler's overhead for a blocking call. With fewer events it
// would be a wasted system call.
const worthPolling = 4

// run serves until ctx is done and no connections remain.
func (l *loop) run(ctx context.Context) {
	defer l.destroy()
	events := make([]unix.EpollEvent, 256)
	busy, turn := false, time.Duration(0)
	for {
		l.now = l.srv.cfg.Set.Now()
		l.wheel.expire(l.now, l.timeout)
		l.flushMuxes()
		if ctx.Err() != nil && l.live == 0 && len(l.sites) == 0 {
			return
		}
		n := 0
		if l.now-turn > goschedEvery {
			turn = l.now
			runtime.Gosched()
		}
		if busy || len(l.todo) > 0 {
			n = epoll.Poll(l.epoll, events)
		}
		if n == 0 && len(l.todo) == 0 {
			n = l.block(events)
		}
		busy = n >= worthPolling
		for i := range events[:n] {
			l.handle(&events[i])
		}
		l.sendReplies()
		l.runDeferred()
		l.flushMuxes()
	}
}

// maxBurst is how many consecutive reads or requests one connection gets before it yields to
// others.
const maxBurst = 16

// connRef refers to a connection with pending work. gen detects whether it was closed meanwhile.
type connRef struct {
	conn *conn
	gen  uint32
}

// later schedules c for runDeferred, after all other connections have had a turn.
func (l *loop) later(c *conn) { l.todo = append(l.todo, connRef{c, c.gen}) }

// runDeferred resumes the connections that were deferred before the call.
func (l *loop) runDeferred() {
	n := len(l.todo)
	for i := range n {
		c, gen := l.todo[i].conn, l.todo[i].gen
		switch {
		case c.gen != gen:
		case c.phase == relaying:
			l.relayRead(c)
		case c.x != nil && c.x.file != nil:
			l.stream(c.x)
			l.frontResume(c, gen)
		case c.front:
			l.frontRead(c)
		case c.x != nil:
			front := c.peer
			fgen := front.gen
			l.backRead(c)
			l.frontResume(front, fgen)
		}
	}
	l.todo = l.todo[:copy(l.todo, l.todo[n:])]
}

// block waits for events, or for the next deadline.
func (l *loop) block(events []unix.EpollEvent) int {
	timeout := -1
	if wait := l.wheel.wait(l.now); wait >= 0 {
		timeout = int((wait + time.Millisecond - 1) / time.Millisecond)
	}
	n, err := unix.EpollWait(l.epoll, events, timeout)
	l.now = l.srv.cfg.Set.Now()
	if err != nil {
		return 0
	}
	return n
}

func (l *loop) handle(ev *unix.EpollEvent) {
	if ev.Pad == 0 { // generation 0: not a connection, except when gen wraps around
		if ev.Fd == l.mail.FD {
			l.mail.Read()
			return
		}
		if s := l.sites[ev.Fd]; s != nil {
			l.siteReadable(s)
			return
		}
	}
	if int(ev.Fd) >= len(l.conns) {
		return
	}
	c := l.conns[ev.Fd]
	if c == nil || c.gen != uint32(ev.Pad) {
		return // closed earlier in this batch
	}
	if ev.Events&(unix.EPOLLIN|unix.EPOLLRDHUP|unix.EPOLLHUP|unix.EPOLLERR) != 0 {
		c.readable = true
	}
	if ev.Events&(unix.EPOLLRDHUP|unix.EPOLLHUP|unix.EPOLLERR) != 0 {
		c.hup = true
	}
	if c.tls != nil && c.phase != handshaking {
		c.tls.socket.drained, c.tls.socket.hup = !c.readable, c.hup
	}
	if c.front {
		l.frontEvent(c, ev.Events)
	} else {
		l.backEvent(c, ev.Events)
	}
}

// timeout handles c's expired deadline.
func (l *loop) timeout(c *conn) {
	if c.front {
		l.frontTimeout(c)
	} else {
		l.backTimeout(c)
	}
}

// rand is xorshift64*: good enough to choose replicas.
func (l *loop) rand() uint64 {
	l.random ^= l.random >> 12
	l.random ^= l.random << 25
	l.random ^= l.random >> 27
	return l.random * 2685821657736338717
}
