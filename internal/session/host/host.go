// Package host runs the session store on one node. On a node that stores session data, it opens a
// replica of each keyspace, serves clients, and keeps each Raft group in line with the cluster: new
// hosts join as learners and become voters, and former hosts leave. On other nodes it relays
// clients to a node that has the data.
//
//	clients of this node ─► session.Server ─► raftgroup ◄─► link ◄─► the same on the other nodes
//
// May import package holdfast, sys/{durable,epoll,pause}, store, session,
// session/{raftgroup,keyspace}, the standard library, go.etcd.io/raft and golang.org/x/sys.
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

	"github.com/holdfast/holdfast/internal/session"
	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Streams between nodes.
const (
	PeerStream   = "session"         // Raft messages
	ClientStream = "session-clients" // clients relayed from a node without data
)

// State is the part of the store that a Host uses.
type State interface {
	Snapshot() *store.Snapshot
	Wait(ctx context.Context, after int64) (*store.Snapshot, error)
	Update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error
}

// Config configures a Host. All fields except Inherited are required.
type Config struct {
	Node   string
	State  State
	Dir    string // holds one directory per keyspace
	Listen string // client address
	// Dial opens a stream to another node's host.
	Dial      func(ctx context.Context, node, stream string) (net.Conn, error)
	Inherited HandoverState
	Log       *slog.Logger
}

// HandoverState is what a stopped Host passes to its successor on the same node. The successor owns
// the sockets.
type HandoverState struct {
	Listening []int32 // at Config.Listen
	Clients   []session.ConnState
}

// Host is the session store of a node. Safe for concurrent use.
type Host struct {
	cfg      Config
	server   *session.Server
	link     *link
	listener listener
	refusals refusals

	quorumWait time.Duration // defaultQuorumWait, except in tests

	reconfiguring sync.WaitGroup       // calls of reconfigure and reportRefusals
	rebalancedAt  time.Time            // used only by Run
	retryAt       map[string]time.Time // earliest next attempt to open each keyspace, by ID; used only by Run

	mu        sync.Mutex
	spaces    map[string]*space // by ID
	successor func(session.ConnState)
}

// space is a keyspace that is open on this node.
type space struct {
	holdfast.Keyspace
	group   *raftgroup.Group
	limits  keyspace.Limits
	staleOK bool
	replica uint64 // this node's Raft ID
	route   string // identifies the group in frames between nodes

	keys          *keyspace.Space // the data
	lastViable    time.Time       // when the group last had no reason to start a new generation
	sealed        time.Time       // when this host saw that the generation is sealed
	reconfiguring atomic.Bool
}

// New returns a host that does nothing until Run.
func New(cfg Config) (*Host, error) {
	refused := make(refusals, 64)
	server, err := session.New(session.Config{Node: cfg.Node, Unsupported: refused.add, Log: cfg.Log})
	if err != nil {
		return nil, fmt.Errorf("start session store: %w", err)
	}
	h := &Host{cfg: cfg, server: server, refusals: refused, quorumWait: defaultQuorumWait, spaces: map[string]*space{}, retryAt: map[string]time.Time{}}
	h.link = newLink(cfg.Node, cfg.Dial, cfg.Log)
	h.listener.host, h.listener.fds = h, cfg.Inherited.Listening
	return h, nil
}

// replicaOf returns the base of a node's Raft IDs. They differ from it only in the low
// incarnationBits.
func replicaOf(node string) uint64 {
	sum := sha256.Sum256([]byte(node))
	return binary.BigEndian.Uint64(sum[:]) | 1
}

// nodes maps the high bits of a Raft ID to the node's ID.
type nodes map[uint64]string

// of returns a replica's node, or false if the node has left the cluster.
func (n nodes) of(replica uint64) (string, bool) {
	id, there := n[replica>>incarnationBits]
	return id, there
}

func nodesOf(snap *store.Snapshot) nodes {
	all := nodes{}
	for id := range snap.Nodes.All("") {
		all[replicaOf(id)>>incarnationBits] = id
	}
	return all
}

// reconcileEvery is the longest interval between reconciliations.
const reconcileEvery = 500 * time.Millisecond

// Run reconciles the keyspaces with the cluster state until ctx is done. It then transfers
// leadership of its groups and closes.
func (h *Host) Run(ctx context.Context) error {
	sending, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	defer h.listener.close()
	h.reconfiguring.Go(func() { h.reportRefusals(ctx) })
	reported := map[string]string{}
	for snap := h.cfg.State.Snapshot(); ; {
		h.link.follow(sending, snap)
		if err := h.reconcile(snap, reported); err != nil {
			h.cfg.Log.Error("reconcile session store", "err", err)
		}
		if err := h.listener.open(sending, slices.Contains(snap.SessionHosts(), h.cfg.Node) || h.keepsAll(snap)); err != nil {
			h.cfg.Log.Error("listen for clients of the session store", "addr", h.cfg.Listen, "err", err)
		}
		h.server.Adopt(h.cfg.Inherited.Clients)
		h.cfg.Inherited.Clients = nil
		waiting, cancel := context.WithTimeout(ctx, pause.Aligned(reconcileEvery))
		h.cfg.State.Wait(waiting, snap.Revision) //nolint:errcheck // a timeout also triggers a reconcile
		cancel()
		if ctx.Err() != nil {
			return h.shutdown()
		}
		snap = h.cfg.State.Snapshot()
	}
}

// keepsAll reports whether every keyspace is open here, as on a demoted member until its groups
// have moved.
func (h *Host) keepsAll(snap *store.Snapshot) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	for key, s := range snap.Keyspaces.All("") {
		if snap.Stored(key) && h.spaces[s.ID] == nil {
			return false
		}
	}
	return len(h.spaces) > 0
}

// retryFactor is the retry delay as a multiple of the time spent opening a keyspace, whose log may
// be long.
const retryFactor = 10

// maxRetry caps the retry delay.
const maxRetry = 5 * time.Second

// reconcile opens and closes keyspaces to match snap. reported holds the last error returned for
// each, to avoid repeats.
func (h *Host) reconcile(snap *store.Snapshot, reported map[string]string) error {
	h.server.Expect(passwords(snap))
	h.server.Admit(guests(snap))
	hosts := snap.SessionHosts()
	wanted := map[string]bool{}
	var errs []error
	for key, s := range snap.Keyspaces.All("") {
		wanted[s.ID] = true
		want := cmp.Or(snap.SessionsOf(key), &holdfast.Sessions{})
		limits := Limits(snap, s.App, want)
		h.mu.Lock()
		open := h.spaces[s.ID]
		h.mu.Unlock()
		var err error
		switch incarnations := incarnationsOf(snap, s); {
		case open != nil:
			open.limits = limits
			err = h.maintain(snap, hosts, open)
		case time.Now().Before(h.retryAt[s.ID]):
		case snap.Stored(key) && slices.Contains(hosts, h.cfg.Node) || incarnations.ByNode[h.cfg.Node] != 0:
			begin := time.Now()
			err = h.open(snap, s, limits, want.StaleOK)
			h.retryAt[s.ID] = time.Now().Add(min(retryFactor*time.Since(begin), maxRetry))
		case hasOtherVoter(snap, incarnations, 0): // the group continues without this node
			err = h.removeReplicas(snap, s)
		}
		if err != nil && !errors.Is(err, errStale) && reported[s.ID] != err.Error() {
			reported[s.ID] = err.Error()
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
	h.rebalance(snap, hosts)
	return errors.Join(errs...)
}

// Limits returns the limits of one of app's keyspaces. Those without max_bytes have equal shares of a quarter of the memory of
// the smallest node that stores sessions, so that one app cannot get the process killed.
func Limits(snap *store.Snapshot, app string, want *holdfast.Sessions) keyspace.Limits {
	var least int64
	for _, id := range snap.SessionHosts() {
		if n, ok := snap.Nodes.Get(id); ok && n.MemBytes > 0 && (least == 0 || n.MemBytes < least) {
			least = n.MemBytes
		}
	}
	var shares int64
	for key := range snap.Keyspaces.All(app + "/") {
		if s := snap.SessionsOf(key); s == nil || s.InStore() && s.MaxBytes == 0 {
			shares++
		}
	}
	return keyspace.Limits{Keys: want.MaxKeys, Bytes: cmp.Or(want.MaxBytes, least/4/max(shares, 1)), Key: int(want.MaxKey), Value: int(want.MaxValue)}
}

// passwords yields the passwords of all keyspaces in the session store.
func passwords(snap *store.Snapshot) iter.Seq[string] {
	return func(yield func(string) bool) {
		for key, s := range snap.Keyspaces.All("") {
			if snap.Stored(key) && !yield(s.Password) {
				return
			}
		}
	}
}

func (s *space) name() string { return store.ServiceKey(s.App, s.Service) }

// start opens a keyspace as the replica that incarnations assigns to this node. data is the initial
// content of an in-memory replica, or nil.
func (h *Host) start(s *holdfast.Keyspace, limits keyspace.Limits, staleOK bool, incarnations *holdfast.Incarnations, data []byte) error {
	opened := &space{Keyspace: *s, limits: limits, staleOK: staleOK, replica: incarnations.ByNode[h.cfg.Node], route: fmt.Sprint(s.ID, ".", incarnations.Generation)}
	cfg := raftgroup.Config{ID: opened.replica, Log: h.cfg.Log.With("sessions", opened.name())}
	if slices.Equal(incarnations.Voters, []uint64{cfg.ID}) {
		cfg.Voters = []uint64{cfg.ID}
	}
	if !s.InMemory {
		cfg.Dir = h.replicaDir(s.ID, cfg.ID)
		if err := markGeneration(cfg.Dir, incarnations); err != nil {
			return fmt.Errorf("record the generation of the sessions of %s: %w", opened.name(), err)
		}
	}
	cfg.Transport = transport{h.link, opened.route}
	cfg.FixedSkew = func() bool {
		snap := h.cfg.State.Snapshot()
		return h.lacks(skewLevel, snap, incarnationsOf(snap, s))
	}
	svc := session.Service{
		Name: opened.name(), Passwords: []string{s.Password}, Limits: limits, StaleOK: staleOK, Legacy: h.lacks(queueLevel, h.cfg.State.Snapshot(), incarnations),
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
		if err == nil && incarnations.Sealed { // the log must not grow past its reported end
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
	h.link.addGroup(opened.route, opened.group)
	return nil
}

// close closes a keyspace and keeps its files.
func (h *Host) close(s *space) error {
	h.mu.Lock()
	delete(h.spaces, s.ID)
	h.mu.Unlock()
	h.link.removeGroup(s.route)
	h.server.Drop(s.name())
	return s.group.Close()
}

// drop closes the keyspace of a deleted service and removes its files.
func (h *Host) drop(s *space) error {
	err := h.close(s)
	delete(h.retryAt, s.ID)
	if err := os.RemoveAll(h.dir(s.ID)); err != nil {
		return fmt.Errorf("remove sessions of %s: %w", s.name(), err)
	}
	return err
}

// maxLag is how many entries a learner may be behind the leader and still be promoted.
const maxLag = 1000

// rebalanceEvery is how often a node transfers leadership of one keyspace to a node that leads
// fewer. The leader does most of the work.
const rebalanceEvery = 2 * time.Second

func (h *Host) rebalance(snap *store.Snapshot, hosts []string) {
	if time.Since(h.rebalancedAt) < rebalanceEvery {
		return
	}
	h.rebalancedAt = time.Now()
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
	hosts = slices.DeleteFunc(slices.Clone(hosts), func(node string) bool { return snap.NodeStatus(node).Drained })
	to := rebalanceTarget(h.cfg.Node, hosts, leads)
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

// handOffTime limits the wait for leadership transfers.
const handOffTime = 2 * time.Second

// handoverTime limits the wait for pending replies before clients are handed over to the next Host.
const handoverTime = time.Second

// Listening returns duplicates of the listening sockets for the next Host. The caller must close
// them.
func (h *Host) Listening() ([]int32, error) { return h.listener.sockets() }

// Handover makes Run pass its client connections to take when its context is done. take may be
// called from any goroutine.
func (h *Host) Handover(take func(session.ConnState)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.successor = take
}

// Yield transfers leadership of this node's groups where another replica can take it. The node may
// be elected again at any time.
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

// shutdown transfers leadership, hands clients over to the successor if there is one, and closes
// everything.
func (h *Host) shutdown() error {
	h.Yield()
	h.mu.Lock()
	spaces, take := h.spaces, h.successor
	h.spaces = map[string]*space{}
	h.mu.Unlock()
	h.listener.close()
	if take != nil {
		ctx, cancel := context.WithTimeout(context.Background(), handoverTime)
		h.server.Handover(ctx, take)
		cancel()
	}
	var errs []error
	for _, s := range spaces {
		h.link.removeGroup(s.route)
		errs = append(errs, s.group.Close())
	}
	h.reconfiguring.Wait()
	h.server.Close()
	return errors.Join(errs...)
}

// handOff asks another voter to take over leadership, and reports whether it found one.
func (s *space) handOff(connected func(replica uint64) bool) bool {
	asked := make(chan bool, 1)
	s.group.Members(func(all []raftgroup.Member) {
		i := slices.IndexFunc(all, func(m raftgroup.Member) bool {
			return !m.Learner && m.ID != s.replica && m.Behind < maxLag && connected(m.ID)
		})
		if i >= 0 {
			go s.group.HandOff(all[i].ID)
		}
		asked <- i >= 0
	})
	return <-asked
}

// Statuses returns the status of the open keyspaces, sorted by name. It returns ErrUnavailable if a
// replica does not respond before ctx is done.
func (h *Host) Statuses(ctx context.Context) ([]holdfast.SessionStatus, error) {
	snap := h.cfg.State.Snapshot()
	nodes := nodesOf(snap)
	name := func(replica uint64) string {
		node, _ := nodes.of(replica)
		return node
	}
	out := []holdfast.SessionStatus{}
	for _, of := range snap.Keyspaces.All("") {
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
			return nil, holdfast.Errorf(holdfast.ErrUnavailable, "the session store replica of %s is not responding: check whether its disk, %s, is slow",
				s.name(), h.dir(s.ID))
		}
		usage, _ := h.server.Usage(s.name())
		st := holdfast.SessionStatus{
			App: s.App, Service: s.Service, Keys: usage.Keys, Bytes: usage.Bytes, Reserved: usage.Held,
			Reads: usage.Reads, Writes: usage.Writes, Leader: name(s.group.Leader()), Voters: []string{}, Guests: snap.Guests(s.App, s.Service),
		}
		incarnations := incarnationsOf(snap, &s.Keyspace)
		for _, m := range all {
			forgotten := incarnations.ByNode[name(m.ID)] != m.ID
			if !m.Learner && !forgotten {
				st.Voters = append(st.Voters, name(m.ID))
			}
			if m.Learner || forgotten || m.Behind > maxLag {
				st.Lagging = append(st.Lagging, name(m.ID))
			}
		}
		out = append(out, st)
	}
	return out, nil
}
