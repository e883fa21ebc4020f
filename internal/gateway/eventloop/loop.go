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

// loop is one event loop: a goroutine with connections, pools and buffers of its own.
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
	noPipes time.Duration // until then none is made
	xfree   *exchange
	wheel   wheel
	pools   map[*upstream.Endpoint]*pool
	sites   map[int32]*site // by listening fd
	todo    []unfinished
	random  uint64
	serial  uint64 // of exchanges

	complained time.Duration // when a proxy was last said to be wrong; 0: never
	handshakes int           // under way
	hellos     []unfinished  // that wait for their turn

	muxes muxes

	fromClients *epoll.Batch // of UDP; nil while there was none
	toClients   *epoll.Batch
	replies     int   // in toClients
	repliesOf   *site // whose socket they leave by

	frontBuf []byte // what is read from a client
	backBuf  []byte // what is read from a replica
	head     []byte // a response's head as it is written
	plain    []byte // what is gathered to be sealed
	sealed   []byte // records of TLS to be sent
	vector   epoll.Vector
	ask      static.Request // to a static site
	date     date
	servings []*serving     // free ones
	visits   *visit         // free ones
	fields   message.Fields // of a head as it is written
	req      http1.Request
	resp     http1.Response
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

// post has f run by the loop, unless the loop has ended. It may be called from anywhere.
func (l *loop) post(f func()) { l.mail.Post(f) }

// goschedEvery is how long the loop may run without giving the scheduler a turn. The scheduler would take one by force
// after 10 ms, and watch the process more closely, and dearly, from then on.
const goschedEvery = 8 * time.Millisecond

// worthPolling is how many events a round must have had for more to be likely at once: then a look without waiting saves
// the scheduler's part in a wait; otherwise it would be a call for nothing.
const worthPolling = 4

// run serves until ctx ends and no connection is left.
func (l *loop) run(ctx context.Context) {
	defer l.destroy()
	events := make([]unix.EpollEvent, 256)
	busy, turn := false, time.Duration(0)
	for {
		l.now = l.srv.cfg.Set.Now()
		l.wheel.due(l.now, l.timeout)
		l.settleAll()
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
		l.goOn()
		l.settleAll()
	}
}

// share is how many reads or requests a connection may have in a row while others wait.
const share = 16

// unfinished is a connection that had its share and has more to do.
type unfinished struct {
	conn *conn
	gen  uint32
}

// later has goOn resume c after all others had their turn.
func (l *loop) later(c *conn) { l.todo = append(l.todo, unfinished{c, c.gen}) }

// goOn resumes the connections that were put off before it was called.
func (l *loop) goOn() {
	n := len(l.todo)
	for i := range n {
		c, gen := l.todo[i].conn, l.todo[i].gen
		switch {
		case c.gen != gen:
		case c.phase == relaying:
			l.relayRead(c)
		case c.x != nil && c.x.serving != nil:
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
	if ev.Pad == 0 { // no connection, but for one in four billion
		if ev.Fd == l.mail.FD {
			l.mail.Read()
			return
		}
		if s := l.sites[ev.Fd]; s != nil {
			l.welcomeAll(s)
			return
		}
	}
	if int(ev.Fd) >= len(l.conns) {
		return
	}
	c := l.conns[ev.Fd]
	if c == nil || c.gen != uint32(ev.Pad) {
		return // closed while the batch was being worked on
	}
	if ev.Events&(unix.EPOLLIN|unix.EPOLLRDHUP|unix.EPOLLHUP|unix.EPOLLERR) != 0 {
		c.readable = true
	}
	if ev.Events&(unix.EPOLLRDHUP|unix.EPOLLHUP|unix.EPOLLERR) != 0 {
		c.hup = true
	}
	if c.tls != nil && c.phase != shaking {
		c.tls.socket.dry, c.tls.socket.hup = !c.readable, c.hup
	}
	if c.front {
		l.frontEvent(c, ev.Events)
	} else {
		l.backEvent(c, ev.Events)
	}
}

// timeout ends what c was to do by now.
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
