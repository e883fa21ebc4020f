package sim

import (
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// network is the simulated network between nodes.
type network struct {
	cut  map[link]bool
	mail []message
}

// link is one direction between two nodes.
type link struct{ from, to *node }

// message is a message in flight.
type message struct {
	at     time.Duration
	arrive func()
}

// send schedules arrive on another node. It may run late, twice or never.
func (s *Sim) send(from, to *node, arrive func()) {
	switch {
	case s.net.cut[link{from, to}], s.chance(10):
	case s.chance(10):
		s.net.mail = append(s.net.mail, message{s.up + time.Duration(s.random.ExpFloat64()*float64(time.Second)), arrive})
		if s.chance(2) {
			arrive()
		}
	default:
		arrive()
	}
}

// deliver delivers the messages that are due.
func (s *Sim) deliver() {
	for {
		i := slices.IndexFunc(s.net.mail, func(m message) bool { return m.at <= s.up })
		if i < 0 {
			return
		}
		m := s.net.mail[i]
		s.net.mail = slices.Delete(s.net.mail, i, i+1)
		m.arrive()
	}
}

// hasStore reports whether n's agent is running and can reach a majority of members in both
// directions.
func (s *Sim) hasStore(n *node) bool {
	lead := 0
	for _, m := range s.nodes {
		switch {
		case !m.member:
		case m.down || s.net.cut[link{n, m}] || s.net.cut[link{m, n}]:
			lead--
		default:
			lead++
		}
	}
	return !n.down && lead > 0
}

// outage cuts a link, isolates a node, powers a node off, degrades one, or heals everything.
func (s *Sim) outage() {
	switch n, k := s.node(), s.random.IntN(8); {
	case k < 1:
		other := s.node()
		s.trace("node %s: cut from %s, one way", n.id, other.id)
		s.net.cut[link{n, other}] = other != n
	case k < 3:
		s.trace("node %s: cut off", n.id)
		for _, other := range s.nodes {
			s.net.cut[link{n, other}], s.net.cut[link{other, n}] = other != n, other != n
		}
	case k < 4:
		s.trace("node %s: power off", n.id)
		n.down, n.fence = true, 0
		n.kill(s, "the node was restarted", func(*task) bool { return true })
	case k < 5:
		d := holdfast.Degradation{Reason: "its disk has failed", Severe: s.random.IntN(3) > 0}
		s.trace("node %s: degraded: %+v", n.id, d)
		s.degrade(n, d)
	default:
		s.heal()
	}
}

// degrade records a node's report on itself, retrying as the node does.
func (s *Sim) degrade(n *node, d holdfast.Degradation) {
	for s.store.Snapshot().NodeStatus(n.id).Degraded != d {
		s.update(func(snap *store.Snapshot, tx *store.Tx) error {
			st := *snap.NodeStatus(n.id)
			st.Degraded = d
			tx.Put(&st)
			return nil
		})
	}
}

// heal removes all partitions, repairs all nodes and starts the agents that are down.
func (s *Sim) heal() {
	s.trace("all faults healed")
	clear(s.net.cut)
	for _, n := range s.nodes {
		s.degrade(n, holdfast.Degradation{})
		if n.down {
			n.startAgent(s)
		}
	}
}
