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

// In a handover, the old gateway passes its listening sockets, client connections and relays to its
// successor. It exits once the traffic that cannot be moved (in-flight requests, TLS connections)
// has finished. Until then it reports its in-flight counts to the successor, which confirms drains
// for both.

// reportEvery is how often a replaced gateway checks its in-flight counts.
const reportEvery = 50 * time.Millisecond

// successor is the old gateway's connection to the new one.
type successor struct {
	conn *handover.Conn
	log  func(error)

	mu    sync.Mutex
	queue []eventloop.ConnState
	more  chan struct{}
}

// HandOver transfers traffic to the gateway at the other end of conn. Run returns once no traffic
// is left here. An error means that the new gateway went away before it was ready; nothing has
// changed in that case.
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
	h := &successor{conn: conn, more: make(chan struct{}, 1), log: func(err error) {
		g.cfg.Log.Warn("hand over to the next gateway", "err", err)
	}}
	g.loops.Handover(h.enqueue)
	g.end(upstream.ErrHandedOver)
	h.run(g)
	return nil
}

// enqueue queues b for sending. The event loops call it.
func (h *successor) enqueue(b eventloop.ConnState) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.queue = append(h.queue, b)
	notify(h.more)
}

// run sends queued connections and in-flight counts until g has stopped.
func (h *successor) run(g *Gateway) {
	ticker := time.NewTicker(reportEvery)
	defer ticker.Stop()
	var said handover.Message
	for ended := false; ; {
		h.flush()
		if now := g.counts(); now.Revision != said.Revision || !maps.Equal(now.InFlight, said.InFlight) {
			said = now
			if err := h.conn.Send(now); err != nil && !ended {
				h.log(err)
				ended = true // the successor is gone; the remaining traffic continues here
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

// flush sends all queued connections. A send fails only if the successor died, and the connection
// is then lost.
func (h *successor) flush() {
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
			b.Done() // the successor counts it before it receives the new counts
		}
	}
}

func (g *Gateway) counts() handover.Message {
	m := handover.Message{Kind: handover.Counts, Revision: g.set.View().Table.Revision, InFlight: map[string]int{}}
	for _, ep := range g.set.Endpoints() { // must follow the read of the revision
		if n := ep.Replica.InFlight(); n > 0 {
			m.InFlight[ep.Replica.ID] = n
		}
	}
	return m
}

// each calls f with the sockets of every listener.
func (p *ports) each(f func(name string, files []int)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, front := range p.entrypoints {
		if front.bound != nil {
			front.bound.Each(f)
		}
	}
	for _, s := range p.open {
		s.Each(f)
	}
}

// inherit tells the previous gateway that this one is accepting, then adopts its connections until
// it exits.
func (g *Gateway) inherit(ctx context.Context) {
	inherited := g.cfg.Inherited
	if inherited == nil {
		return
	}
	defer inherited.Close()
	defer g.drain.inherit(nil)
	defer context.AfterFunc(ctx, func() { inherited.Close() })()
	if err := inherited.Begin(); err != nil {
		g.cfg.Log.Warn("take over from the previous gateway", "err", err)
		return
	}
	for {
		m, files, err := inherited.Receive()
		if err != nil {
			return // the previous gateway has exited
		}
		g.adopt(m, files)
	}
}

func (g *Gateway) adopt(m handover.Message, files []int) {
	switch {
	case m.Kind == handover.Counts:
		g.drain.inherit(&m)
	case m.Kind == handover.Client || m.Kind == handover.Flows:
		g.loops.Adopt(eventloop.ConnState{Message: m, Files: files}, nil)
	case m.Kind == handover.Relay || m.Kind == handover.Flow:
		if ep := g.set.Resume(m.Replica, m.Addr); ep != nil {
			g.loops.Adopt(eventloop.ConnState{Message: m, Files: files}, ep)
			return
		}
		fallthrough
	default:
		handover.CloseAll(files)
	}
}
