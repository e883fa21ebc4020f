package session

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"github.com/holdfast/holdfast/internal/session/keyspace"
)

// announcer is the state of this node's announcements of its hub. See keyspace.AnnounceCommand.
type announcer struct {
	sync.Mutex        // keeps them in order; taken before the keyspace's lock and the hub's
	version    uint64 // of the last one; 0: the next one must be complete
	inFlight   atomic.Int32
}

// announce submits the changes to the hub, or all of it. It calls done when they are applied or
// have failed, in which case repairPresence repeats them.
func (v *service) announce(all bool, done func()) {
	a := &v.announcer
	a.Lock()
	defer a.Unlock()
	if v.legacy.Load() { // an old replica would skip it, and later count differently
		v.hub.counts(false)
		a.version = 0
		done()
		return
	}
	from := a.version
	if all {
		from = 0
	}
	a.version = rand.Uint64() | 1
	a.inFlight.Add(1)
	v.submit(0, 2, keyspace.AnnounceCommand(v.srv.cfg.Node, from, a.version, v.hub.counts(from == 0)), func(error) {
		a.inFlight.Add(-1)
		done()
	})
}

// repairPresence announces this node's clients if the log's record of them is wrong or suspected, and reports whether it is.
func (v *service) repairPresence() bool {
	a := &v.announcer
	a.Lock()
	idle := a.inFlight.Load() == 0
	v.space.Lock()
	version, suspected := v.space.Announced(v.srv.cfg.Node)
	v.space.Unlock()
	wrong := version != a.version
	a.Unlock()
	if idle && (wrong || suspected) {
		v.announce(wrong, func() {})
	}
	return wrong || suspected
}

// announce announces the changes that c's command made, if any. It holds c's reply until then, so
// that every node counts a client whose subscription is confirmed.
func (l *loop) announce(c *conn) {
	v, gen := c.unannounced, c.gen
	if c.unannounced = nil; v == nil || l.successor != nil { // the successor announces its clients
		return
	}
	l.unlock()
	if v.log == nil || gen == 0 {
		v.announce(false, func() {})
		return
	}
	c.held++
	v.announce(false, func() {
		l.post(func() {
			if c.held--; c.gen == gen && l.flush(c) {
				l.resume(c)
			}
		})
	})
}

// setName names c. Named clients appear in CLIENT LIST on every node, which is how job queues find
// their workers.
func (c *conn) setName(name string) {
	if c.listed.Name != "" {
		c.service.hub.part(c, c.listed)
	}
	c.name, c.listed = name, keyspace.Topic{}
	if name != "" && c.service.hub.fits(len(name)) {
		c.listed = keyspace.Topic{Kind: keyspace.NamedClient, Name: fmt.Sprintf("id=%d addr=%s name=%s node=%s", c.id, c.client, name, c.loop.srv.cfg.Node)}
		c.service.hub.join(c, c.listed)
	}
}

// Suspect stops counting the clients of the nodes that seem gone, unless their servers prove
// otherwise. Call it periodically on the service's leader.
func (s *Server) Suspect(name string, gone func(node string) bool) {
	v := s.service(name)
	if v == nil || v.legacy.Load() {
		return
	}
	v.space.Lock()
	nodes := v.space.Announcers()
	v.space.Unlock()
	for _, node := range nodes {
		if gone(node) {
			v.submit(0, 2, keyspace.SuspectCommand(node), func(error) {})
		}
	}
}

// SetLegacy says whether one of a service's replicas runs a version without the commands of level
// 1. They are refused meanwhile, because that replica would skip them.
func (s *Server) SetLegacy(name string, legacy bool) {
	if v := s.service(name); v != nil && v.legacy.Swap(legacy) && !legacy {
		v.announce(true, func() {})
	}
}
