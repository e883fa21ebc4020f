package network

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
)

// The path check counts rounds of probes, not time, so a starved process misses nothing.
const (
	roundTime  = 100 * time.Millisecond
	idleRounds = 10 // while all peers answer, only one in this many rounds runs
	// missLimit is how many rounds without an answer make a peer unreachable. If 60% of the packets are lost each way, the at least
	// 200 probes of that many rounds all fail with a probability below 1e-15.
	missLimit = 50
	fanout    = 3 // a round probes this many peers in turn, and as many that missed their last probe
	// heardWithin is how recent an answer must be for Reaches. It is shorter than missLimit rounds.
	heardWithin = 3 * time.Second
)

// PathPeer is another node, for the path check.
type PathPeer struct {
	ID, Name string
	Addr     netip.Addr // its holdfast.Link.Addr
	// Trusted peers may confirm that a fault is this node's. A compromised one could attract replicas by getting all others degraded.
	Trusted bool
}

// PathCheck verifies that this node reaches the container networks of others. It pings their addresses in the cluster network, which
// use the routes, tunnels and source checks of container traffic. The kernel answers, so a peer's agent may be down or of any version.
// It sends 3 packets a second, and at most 60 during a fault, in a cluster of any size.
//
// The exported fields must be set before Run. The methods are safe for concurrent use.
type PathCheck struct {
	// Peers returns the live nodes in a stable order. It must return none while this node's view of the cluster may be stale.
	Peers func() []PathPeer
	// Ask calls Reaches on the node with the given ID, over another path. It returns false if that fails.
	Ask func(ctx context.Context, id string) bool
	// Unrepaired is Network.Unrepaired.
	Unrepaired func() error
	// Changed is called with each new verdict.
	Changed func(Verdict)

	unreachable atomic.Pointer[[]PathPeer]
	verdict     atomic.Pointer[Verdict]
	heard       atomic.Pointer[map[string]time.Time] // when peers answered, by ID
}

// Verdict is the result of the path check. Each field is one line that stays the same while its cause lasts, or "".
type Verdict struct {
	Problem string // a fault of this node
	Warning string // unreachable peers or a failing repair, when the fault may be another node's
}

// Problem returns why this node's containers cannot work with those of other nodes, or "". It does not block.
func (c *PathCheck) Problem() string {
	if v := c.verdict.Load(); v != nil {
		return v.Problem
	}
	return ""
}

// Unreachable returns the IDs of the peers that have not answered for about 5 s, in the order of Peers. It returns none until
// some peer has answered, because a whole cluster may filter pings. It does not block.
func (c *PathCheck) Unreachable() (ids []string) {
	if peers := c.unreachable.Load(); peers != nil {
		for _, p := range *peers {
			ids = append(ids, p.ID)
		}
	}
	return ids
}

// Reaches reports whether a node other than the given one has just answered this node.
func (c *PathCheck) Reaches(except string) bool {
	if heard := c.heard.Load(); heard != nil {
		for id, at := range *heard {
			if id != except && time.Since(at) < heardWithin {
				return true
			}
		}
	}
	return false
}

// Run checks the paths until ctx is done. It returns ctx's cause, or an error if it cannot open its socket.
func (c *PathCheck) Run(ctx context.Context) error {
	socket, err := openPinger()
	if err != nil {
		return fmt.Errorf("check the paths to other nodes: %w", err)
	}
	defer socket.close()
	var state pathState
	var last Verdict
	var pingsPass bool
	for round := 0; ; round++ {
		peers := c.Peers()
		probed := state.next(peers)
		for _, p := range probed {
			socket.ping(p.Addr)
		}
		if state.needsWitness() && round%idleRounds == 0 {
			state.witnessed = c.askTrusted(ctx, peers, round/idleRounds)
		}
		if err := pause.For(ctx, roundTime); err != nil {
			return err
		}
		answered := socket.answered()
		state.record(peers, probed, answered)
		c.remember(peers, answered)
		if pingsPass = pingsPass || len(answered) > 0; pingsPass {
			c.unreachable.Store(new(state.unreachable(peers)))
		}
		if v := state.judge(peers, c.Unrepaired()); v != last {
			last = v
			c.verdict.Store(&v)
			c.Changed(v)
		}
		if state.settled() {
			pause.For(ctx, pause.Aligned(idleRounds*roundTime)) //nolint:errcheck // the next round returns it
		}
	}
}

// askTrusted calls Ask for the trusted peer whose turn it is. It returns false if there is none.
func (c *PathCheck) askTrusted(ctx context.Context, peers []PathPeer, turn int) bool {
	peers = slices.DeleteFunc(slices.Clone(peers), func(p PathPeer) bool { return !p.Trusted })
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return len(peers) > 0 && c.Ask(ctx, peers[turn%len(peers)].ID)
}

// remember records the answers for Reaches.
func (c *PathCheck) remember(peers []PathPeer, answered map[netip.Addr]bool) {
	heard := map[string]time.Time{}
	if old := c.heard.Load(); old != nil {
		maps.Copy(heard, *old)
		maps.DeleteFunc(heard, func(_ string, at time.Time) bool { return time.Since(at) >= heardWithin })
	}
	for _, p := range peers {
		if answered[p.Addr] {
			heard[p.ID] = time.Now()
		}
	}
	c.heard.Store(&heard)
}

// pathState holds the path check's observations and makes its decisions. It does no I/O and reads no clock.
type pathState struct {
	missed    map[string]int // by peer ID: the rounds that probed it since its last answer
	silent    int            // rounds since any peer answered
	witnessed bool           // during this silence, a peer said that it reaches a third node
	turn      int            // index of the next peer in turn
}

// next returns the peers to probe in this round, possibly twice.
func (s *pathState) next(peers []PathPeer) (probe []PathPeer) {
	for _, p := range peers {
		if missed := s.missed[p.ID]; missed > 0 && missed < missLimit && len(probe) < fanout {
			probe = append(probe, p)
		}
	}
	for range min(fanout, len(peers)) {
		s.turn = (s.turn + 1) % len(peers)
		probe = append(probe, peers[s.turn])
	}
	return probe
}

// record takes the result of a round. An answer may be to an earlier one.
func (s *pathState) record(peers, probed []PathPeer, answered map[netip.Addr]bool) {
	missed, heard := map[string]int{}, len(peers) == 0
	for _, p := range peers {
		switch {
		case answered[p.Addr]:
			heard = true
		case slices.Contains(probed, p):
			missed[p.ID] = s.missed[p.ID] + 1
		default:
			missed[p.ID] = s.missed[p.ID]
		}
	}
	if s.missed, s.silent = missed, s.silent+1; heard {
		s.silent, s.witnessed = 0, false
	}
}

// settled reports whether there is nothing to find out quickly.
func (s *pathState) settled() bool {
	for _, missed := range s.missed {
		if missed > 0 && missed < missLimit {
			return false
		}
	}
	return s.silent == 0
}

func (s *pathState) needsWitness() bool { return s.silent >= missLimit && !s.witnessed }

// judge blames this node if it reaches no peer although the peers reach each other. Silence alone proves nothing: the only peer may
// be the broken one, and a whole cluster may filter pings. Nor does a failing repair, which one peer's settings can cause on all nodes.
func (s *pathState) judge(peers []PathPeer, unrepaired error) Verdict {
	if s.witnessed && s.silent >= missLimit && len(peers) > 1 {
		if len(peers) > fanout {
			return Verdict{Problem: "cannot reach containers on any other node"}
		}
		return Verdict{Problem: cannotReach(peers)}
	}
	if unrepaired != nil {
		line, _, _ := strings.Cut(unrepaired.Error(), "\n")
		return Verdict{Warning: "cannot repair its network: " + line}
	}
	return Verdict{Warning: cannotReach(s.unreachable(peers))}
}

func (s *pathState) unreachable(peers []PathPeer) []PathPeer {
	return slices.DeleteFunc(slices.Clone(peers), func(p PathPeer) bool { return s.missed[p.ID] < missLimit })
}

func cannotReach(peers []PathPeer) string {
	var names []string
	for _, p := range peers {
		names = append(names, p.Name)
	}
	switch slices.Sort(names); {
	case len(names) == 0:
		return ""
	case len(names) > fanout:
		names = append(names[:fanout], "and others")
	}
	return "cannot reach containers on " + strings.Join(names, ", ")
}
