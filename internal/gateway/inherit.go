package gateway

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/eventloop"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/sys/handover"
)

// A gateway that is replaced leaves its listening sockets, its clients and its relays to the next, and ends when what
// cannot be moved (requests in flight, TLS) has ended. Until then it tells the next what is in flight in it, which
// confirms drains for both.

// reportEvery is how often a gateway that was replaced looks at what is in flight.
const reportEvery = 50 * time.Millisecond

// heir is the next gateway, as the one that is replaced sees it.
type heir struct {
	conn *handover.Conn
	log  func(error)

	mu    sync.Mutex
	queue []eventloop.Bequest
	more  chan struct{}
}

// HandOver has the gateway at the other side of conn take over: Run returns when nothing is left here. An error means that
// the other one went away before it was ready: then nothing has changed.
func (g *Gateway) HandOver(conn *handover.Conn) error {
	defer conn.Close()
	err := conn.Offer(func(send func(name string, files []int)) {
		g.ports.each(send)
		if g.cfg.Others != nil {
			g.cfg.Others(send)
		}
	})
	if err != nil {
		return err
	}
	h := &heir{conn: conn, more: make(chan struct{}, 1), log: func(err error) {
		g.cfg.Log.Warn("leave to the next gateway", "err", err)
	}}
	g.loops.Bequeath(h.take)
	g.end(upstream.ErrHandedOver)
	h.run(g)
	return nil
}

// take queues b. It is called by loops.
func (h *heir) take(b eventloop.Bequest) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.queue = append(h.queue, b)
	poke(h.more)
}

// run sends what is left and what is in flight, until g has ended.
func (h *heir) run(g *Gateway) {
	ticker := time.NewTicker(reportEvery)
	defer ticker.Stop()
	var said handover.Message
	for ended := false; ; {
		h.flush()
		if now := g.counts(); now.Revision != said.Revision || !maps.Equal(now.InFlight, said.InFlight) {
			said = now
			if err := h.conn.Send(now); err != nil && !ended {
				h.log(err)
				ended = true // nobody listens: what is left goes on here
			}
		}
		select {
		case <-h.more:
		case <-ticker.C:
		case <-g.ended:
			h.flush()
			return
		}
	}
}

// flush sends all that is queued. What cannot be sent is lost: the next gateway died.
func (h *heir) flush() {
	h.mu.Lock()
	queue := h.queue
	h.queue = nil
	h.mu.Unlock()
	for _, b := range queue {
		if err := h.conn.Send(b.Message, b.Files...); err != nil {
			h.log(err)
		}
		handover.CloseAll(b.Files)
		if b.Done != nil {
			b.Done() // the next one counts it by now, or will before it hears the new counts
		}
	}
}

func (g *Gateway) counts() handover.Message {
	m := handover.Message{Kind: handover.Counts, Revision: g.set.View().Table.Revision, InFlight: map[string]int{}}
	for _, ep := range g.set.Endpoints() { // after the revision was read
		if n := ep.Replica.InFlight(); n > 0 {
			m.InFlight[ep.Replica.ID] = n
		}
	}
	return m
}

// each calls f with the sockets of all listeners of the loops.
func (p *ports) each(f func(name string, files []int)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	offer := func(l listener) {
		if l, ok := l.(*eventloop.Listener); ok {
			l.Each(f)
		}
	}
	for _, front := range p.fronts {
		offer(front.bound)
	}
	for _, s := range p.open {
		offer(s.listener)
	}
}

// inherit tells the former gateway that this one accepts, and takes what it leaves until it has ended.
func (g *Gateway) inherit(ctx context.Context) {
	estate := g.cfg.Inherited
	if estate == nil {
		return
	}
	defer estate.Close()
	defer g.drain.inherit(nil)
	defer context.AfterFunc(ctx, func() { estate.Close() })()
	if err := estate.Begin(); err != nil {
		g.cfg.Log.Warn("take over from the former gateway", "err", err)
		return
	}
	for {
		m, files, err := estate.Receive()
		if err != nil {
			return // it has ended
		}
		g.adopt(m, files)
	}
}

func (g *Gateway) adopt(m handover.Message, files []int) {
	switch {
	case m.Kind == handover.Counts:
		g.drain.inherit(&m)
	case m.Kind == handover.Client || m.Kind == handover.Flows:
		g.loops.Adopt(eventloop.Bequest{Message: m, Files: files}, nil)
	case m.Kind == handover.Relay || m.Kind == handover.Flow:
		if ep := g.set.Resume(m.Replica, m.Addr); ep != nil {
			g.loops.Adopt(eventloop.Bequest{Message: m, Files: files}, ep)
			return
		}
		fallthrough
	default:
		handover.CloseAll(files)
	}
}
