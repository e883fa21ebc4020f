// Package host keeps the key spaces of the cluster's services on one node. On a node that keeps the session store's data
// it opens a replica of each key space, answers clients, and has the group that a space is follow the cluster: nodes that
// are to keep it join as learners and become voters, others leave. On any other node it leads clients to one that does.
//
//	clients of this node ─► session.Server ─► session/group ◄─► link ◄─► the same on the other nodes
//
// May import the root package, durable, epoll, pause, store, session, session/{group,keyspace}, the standard library, go.etcd.io/raft and
// golang.org/x/sys.
package host

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/session"
	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/store"
)

// Streams between nodes.
const (
	PeerStream   = "session"         // of groups' messages
	ClientStream = "session-clients" // of a client of a node that keeps no data
)

// State is what is needed of the store.
type State interface {
	Snapshot() *store.Snapshot
	Wait(ctx context.Context, after int64) (*store.Snapshot, error)
	Update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error
}

// Config of a Host. All fields but Inherited are needed.
type Config struct {
	Node   string
	State  State
	Dir    string // holds a directory for each key space
	Listen string // where clients come in
	// Dial opens a stream to another node's host.
	Dial      func(ctx context.Context, node, stream string) (net.Conn, error)
	Inherited Estate
	Log       *slog.Logger
}

// Estate is what a host that has ended leaves to the next of its node. The sockets are the next one's.
type Estate struct {
	Listening []int32 // at Config.Listen
	Clients   []session.Bequest
}

// Host is the session store of a node. Safe for concurrent use.
type Host struct {
	cfg    Config
	server *session.Server
	link   *link
	door   door

	patience time.Duration // defaultPatience, except in tests

	steering sync.WaitGroup       // calls of reconfigure
	spreadAt time.Time            // Run's
	retryAt  map[string]time.Time // Run's: before when a key space is not opened again, by ID

	mu     sync.Mutex
	spaces map[string]*space // by ID
	heir   func(session.Bequest)
}

// space is a key space that is open here.
type space struct {
	holdfast.SessionSpace
	group   *raftgroup.Group
	limits  keyspace.Limits
	staleOK bool
	replica uint64 // of this node
	route   string // names the group on the way to other nodes

	keys     *keyspace.Space // what it holds
	hopeless time.Time       // when there last was no reason to refound its group
	sealed   time.Time       // when this host saw that its generation is sealed
	steering atomic.Bool
}

// New returns a host that does nothing until Run.
func New(cfg Config) (*Host, error) {
	server, err := session.New(session.Config{Log: cfg.Log})
	if err != nil {
		return nil, fmt.Errorf("start session store: %w", err)
	}
	h := &Host{cfg: cfg, server: server, patience: defaultPatience, spaces: map[string]*space{}, retryAt: map[string]time.Time{}}
	h.link = newLink(cfg.Node, cfg.Dial, cfg.Log)
	h.door.host, h.door.fds = h, cfg.Inherited.Listening
	return h, nil
}

// replicaOf is what the IDs of a node's replicas are made from: they differ from it in their seatBits.
func replicaOf(node string) uint64 {
	sum := sha256.Sum256([]byte(node))
	return binary.BigEndian.Uint64(sum[:]) | 1
}

// nodes are the cluster's, by the part of their replicas' numbers that is theirs.
type nodes map[uint64]string

// of returns the node of a replica, unless it is gone from the cluster.
func (n nodes) of(replica uint64) (string, bool) {
	id, there := n[replica>>seatBits]
	return id, there
}

func nodesOf(snap *store.Snapshot) nodes {
	all := nodes{}
	for id := range snap.Nodes.All("") {
		all[replicaOf(id)>>seatBits] = id
	}
	return all
}

// reviewEvery is how often groups are compared with what they are to be.
const reviewEvery = 500 * time.Millisecond

// Run keeps what the state says until ctx ends. Then it hands over what it leads and closes.
func (h *Host) Run(ctx context.Context) error {
	sending, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	defer h.door.close()
	told := map[string]string{}
	for snap := h.cfg.State.Snapshot(); ; {
		h.link.follow(sending, snap)
		if err := h.review(snap, told); err != nil {
			h.cfg.Log.Error("keep sessions", "err", err)
		}
		if err := h.door.open(sending, slices.Contains(snap.SessionHosts(), h.cfg.Node) || h.keepsAll(snap)); err != nil {
			h.cfg.Log.Error("listen for clients of the session store", "addr", h.cfg.Listen, "err", err)
		}
		h.server.Adopt(h.cfg.Inherited.Clients)
		h.cfg.Inherited.Clients = nil
		waiting, cancel := context.WithTimeout(ctx, reviewEvery)
		h.cfg.State.Wait(waiting, snap.Revision) //nolint:errcheck // a timeout is a reason to review, too
		cancel()
		if ctx.Err() != nil {
			return h.leave()
		}
		snap = h.cfg.State.Snapshot()
	}
}

// keepsAll reports whether every key space is open here, as on a demoted member until its groups have moved.
func (h *Host) keepsAll(snap *store.Snapshot) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	for key, s := range snap.Spaces.All("") {
		if snap.Stored(key) && h.spaces[s.ID] == nil {
			return false
		}
	}
	return len(h.spaces) > 0
}

// retryShare is how many times as long as it takes to open a key space are between two tries: its log may be long.
const retryShare = 10

// maxRetry bounds the time between two tries.
const maxRetry = 5 * time.Second

// review opens and closes key spaces as snap has them. told holds what was already said of each.
func (h *Host) review(snap *store.Snapshot, told map[string]string) error {
	h.server.Expect(passwords(snap))
	hosts := snap.SessionHosts()
	wanted := map[string]bool{}
	var errs []error
	for key, s := range snap.Spaces.All("") {
		wanted[s.ID] = true
		want := cmp.Or(snap.SessionsOf(key), &holdfast.Sessions{})
		limits := keyspace.Limits{Keys: want.MaxKeys, Bytes: want.MaxBytes, Key: int(want.MaxKey), Value: int(want.MaxValue)}
		h.mu.Lock()
		open := h.spaces[s.ID]
		h.mu.Unlock()
		var err error
		switch seats := seatsOf(snap, s); {
		case open != nil:
			open.limits = limits
			err = h.maintain(snap, hosts, open)
		case time.Now().Before(h.retryAt[s.ID]):
		case snap.Stored(key) && slices.Contains(hosts, h.cfg.Node) || seats.Seats[h.cfg.Node] != 0:
			begin := time.Now()
			err = h.open(snap, s, limits, want.StaleOK)
			h.retryAt[s.ID] = time.Now().Add(min(retryShare*time.Since(begin), maxRetry))
		case hasOtherVoter(snap, seats, 0): // the group goes on without this node
			err = h.removeReplicas(snap, s)
		}
		if err != nil && !errors.Is(err, errStale) && told[s.ID] != err.Error() {
			told[s.ID] = err.Error()
			errs = append(errs, err)
		}
	}
	h.mu.Lock()
	gone := []*space{}
	for id, s := range h.spaces {
		if !wanted[id] {
			gone = append(gone, s)
		}
	}
	h.mu.Unlock()
	for _, s := range gone {
		errs = append(errs, h.drop(s))
	}
	h.spread(snap, hosts)
	return errors.Join(errs...)
}

// passwords are those of all key spaces that are kept somewhere.
func passwords(snap *store.Snapshot) iter.Seq[string] {
	return func(yield func(string) bool) {
		for key, s := range snap.Spaces.All("") {
			if snap.Stored(key) && !yield(s.Password) {
				return
			}
		}
	}
}

func (s *space) name() string { return store.ServiceKey(s.App, s.Service) }

// start opens a space. seats say which replica it is; data is what one in memory begins with, nil: nothing.
func (h *Host) start(s *holdfast.SessionSpace, limits keyspace.Limits, staleOK bool, seats *holdfast.SessionSeats, data []byte) error {
	opened := &space{SessionSpace: *s, limits: limits, staleOK: staleOK, replica: seats.Seats[h.cfg.Node], route: fmt.Sprint(s.ID, ".", seats.Begun)}
	cfg := raftgroup.Config{ID: opened.replica, Log: h.cfg.Log.With("sessions", opened.name())}
	if slices.Equal(seats.Voters, []uint64{cfg.ID}) {
		cfg.Voters = []uint64{cfg.ID}
	}
	if !s.InMemory {
		cfg.Dir = h.replicaDir(s.ID, cfg.ID)
		if err := markGeneration(cfg.Dir, seats); err != nil {
			return fmt.Errorf("record the generation of the sessions of %s: %w", opened.name(), err)
		}
	}
	cfg.Transport = carrier{h.link, opened.route}
	svc := session.Service{
		Name: opened.name(), Passwords: []string{s.Password}, Limits: limits, StaleOK: staleOK,
	}
	err := h.server.Open(svc, func(keys *keyspace.Space) (log session.Log, err error) {
		opened.keys, cfg.Space = keys, keys
		if data != nil {
			keys.Lock()
			err = keys.Load(bytes.NewReader(data))
			keys.Unlock()
			if err != nil {
				return nil, err
			}
		}
		opened.group, err = raftgroup.Start(cfg)
		if err == nil && seats.Sealed { // the log must end where it was reported to
			_, _, err = opened.group.Seal()
		}
		return opened.group, err
	})
	if err != nil {
		return err
	}
	h.mu.Lock()
	h.spaces[s.ID] = opened
	h.mu.Unlock()
	h.link.join(opened.route, opened.group)
	return nil
}

// close closes a key space. What is on disk stays.
func (h *Host) close(s *space) error {
	h.mu.Lock()
	delete(h.spaces, s.ID)
	h.mu.Unlock()
	h.link.part(s.route)
	h.server.Drop(s.name())
	return s.group.Close()
}

// drop closes a key space whose service is gone, and forgets what it held.
func (h *Host) drop(s *space) error {
	err := h.close(s)
	delete(h.retryAt, s.ID)
	if err := os.RemoveAll(h.dir(s.ID)); err != nil {
		return fmt.Errorf("remove sessions of %s: %w", s.name(), err)
	}
	return err
}

// caughtUp is how many entries a learner may lack of the leader's log when it gets its vote.
const caughtUp = 1000

// spreadEvery is how often a node hands over one of the key spaces that it leads when others lead fewer: to lead is most of
// the work.
const spreadEvery = 2 * time.Second

func (h *Host) spread(snap *store.Snapshot, hosts []string) {
	if time.Since(h.spreadAt) < spreadEvery {
		return
	}
	h.spreadAt = time.Now()
	nodes, leads := nodesOf(snap), map[string]int{}
	var mine []*space
	h.mu.Lock()
	for _, s := range h.spaces {
		if node, there := nodes.of(s.group.Leader()); there {
			leads[node]++
		}
		if s.group.Leads() {
			mine = append(mine, s)
		}
	}
	h.mu.Unlock()
	hosts = slices.DeleteFunc(slices.Clone(hosts), func(node string) bool { return snap.Standing(node).Drained })
	to := heir(h.cfg.Node, hosts, leads)
	if to == "" {
		return
	}
	for _, s := range mine {
		if s.handOff(func(replica uint64) bool {
			node, _ := nodes.of(replica)
			return node == to && h.link.connected(replica)
		}) {
			return
		}
	}
}

// handOffTime bounds how long others are waited for to lead.
const handOffTime = 2 * time.Second

// bequeathTime bounds how long clients may have to wait for replies before they are left to the next host.
const bequeathTime = time.Second

// Listening returns copies of the sockets that clients come in at, for the next host. The caller closes them.
func (h *Host) Listening() ([]int32, error) { return h.door.sockets() }

// Bequeath has Run, when its context ends, leave the clients to take, which is called by any goroutine.
func (h *Host) Bequeath(take func(session.Bequest)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.heir = take
}

// Yield hands over what this node leads, as far as there are others that can lead it. It may lead again at any time.
func (h *Host) Yield() {
	h.mu.Lock()
	spaces := slices.Collect(maps.Values(h.spaces))
	h.mu.Unlock()
	begin := time.Now()
	for _, s := range spaces {
		s.handOff(h.link.connected)
	}
	for _, s := range spaces {
		for s.group.Leads() && time.Since(begin) < handOffTime && s.handOff(h.link.connected) {
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// leave hands over what this node leads, leaves its clients to the heir, if there is one, and closes everything.
func (h *Host) leave() error {
	h.Yield()
	h.mu.Lock()
	spaces, heir := h.spaces, h.heir
	h.spaces = map[string]*space{}
	h.mu.Unlock()
	h.door.close()
	if heir != nil {
		ctx, cancel := context.WithTimeout(context.Background(), bequeathTime)
		h.server.Bequeath(ctx, heir)
		cancel()
	}
	var errs []error
	for _, s := range spaces {
		h.link.part(s.route)
		errs = append(errs, s.group.Close())
	}
	h.steering.Wait()
	h.server.Close()
	return errors.Join(errs...)
}

// handOff asks another voter to lead, and reports whether there is one.
func (s *space) handOff(connected func(replica uint64) bool) bool {
	asked := make(chan bool, 1)
	s.group.Members(func(all []raftgroup.Member) {
		i := slices.IndexFunc(all, func(m raftgroup.Member) bool {
			return !m.Learner && m.ID != s.replica && m.Behind < caughtUp && connected(m.ID)
		})
		if i >= 0 {
			go s.group.HandOff(all[i].ID)
		}
		asked <- i >= 0
	})
	return <-asked
}

// Statuses returns the key spaces that are open here, by name. ErrUnavailable when one has not answered before ctx ended.
func (h *Host) Statuses(ctx context.Context) ([]holdfast.SessionStatus, error) {
	snap := h.cfg.State.Snapshot()
	nodes := nodesOf(snap)
	name := func(replica uint64) string {
		node, _ := nodes.of(replica)
		return node
	}
	out := []holdfast.SessionStatus{}
	for _, of := range snap.Spaces.All("") {
		h.mu.Lock()
		s := h.spaces[of.ID]
		h.mu.Unlock()
		if s == nil {
			continue
		}
		members := make(chan []raftgroup.Member, 1)
		s.group.Members(func(all []raftgroup.Member) { members <- all })
		var all []raftgroup.Member
		select {
		case all = <-members:
		case <-ctx.Done():
			return nil, holdfast.Errorf(holdfast.ErrUnavailable, "the replica of the sessions of %s does not answer: is its disk, %s, very slow?",
				s.name(), h.dir(s.ID))
		}
		usage, _ := h.server.Usage(s.name())
		st := holdfast.SessionStatus{
			App: s.App, Service: s.Service, Keys: usage.Keys, Bytes: usage.Bytes, Held: usage.Held,
			Reads: usage.Reads, Writes: usage.Writes, Leader: name(s.group.Leader()), Voters: []string{},
		}
		seats := seatsOf(snap, &s.SessionSpace)
		for _, m := range all {
			forgotten := seats.Seats[name(m.ID)] != m.ID
			if !m.Learner && !forgotten {
				st.Voters = append(st.Voters, name(m.ID))
			}
			if m.Learner || forgotten || m.Behind > caughtUp {
				st.Behind = append(st.Behind, name(m.ID))
			}
		}
		out = append(out, st)
	}
	return out, nil
}
