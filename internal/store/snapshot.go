package store

import (
	"iter"
	"strconv"
	"strings"

	"github.com/tidwall/btree"

	"github.com/holdfast/holdfast"
)

// Snapshot is the whole state at one revision. It never changes; tables share structure, so taking one is cheap.
type Snapshot struct {
	Revision int64

	Apps       Table[holdfast.App]        // key: name
	Services   Table[holdfast.Service]    // key: app/service
	Releases   Table[holdfast.Release]    // key: app/service/%08d number
	Replicas   Table[holdfast.Replica]    // key: id
	Statuses   Table[holdfast.Status]     // key: replica id
	Drains     Table[holdfast.Drain]      // key: replica id/node id
	Nodes      Table[holdfast.Node]       // key: id
	Standings  Table[holdfast.Standing]   // key: node id; see Snapshot.Standing
	Witnesses  Table[holdfast.Witness]    // key: node id of the member
	Files      Table[holdfast.File]       // key: app/name/number; see File
	Events     Table[holdfast.Event]      // key: id; the newest few thousand
	Sealed     Table[holdfast.Sealed]     // key: name of the sealing key/name
	Tokens     Table[holdfast.Token]      // key: id
	Admissions Table[holdfast.Admission]  // key: node/id or user/name
	Audit      Table[holdfast.AuditEntry] // key: id; the newest of the last months

	Spaces  Table[holdfast.SessionSpace] // key: app/service
	Seats   Table[holdfast.SessionSeats] // key: app/service
	Owners  Table[holdfast.VolumeOwner]  // key: name of the volume
	Homes   Table[holdfast.Home]         // key: name of the volume; with "/node id" if PerNode
	Backups Table[holdfast.Backup]       // key: name of the volume/node id

	leaders Table[leader] // key: name of the office
	marks   Table[mark]   // key: name

	rotations Table[holdfast.Rotation]

	last  *step     // that led here
	tried *Snapshot // that this was made of by Try
}

// Rotation returns the CA rotation that is in progress, or nil.
func (s *Snapshot) Rotation() *holdfast.Rotation {
	r, _ := s.rotations.Get(rotationKey)
	return r
}

// Table is an immutable ordered map from key to *T. Callers must not change what it returns.
type Table[T any] interface {
	Get(key string) (*T, bool)
	Len() int
	// All yields the entries whose key starts with prefix, in key order.
	All(prefix string) iter.Seq2[string, *T]
}

// NewSnapshot returns a snapshot of the given nouns, each a pointer that Tx.Put takes, for callers that decide without
// a store: tests, and planning on a made-up state.
func NewSnapshot(revision int64, nouns ...any) *Snapshot {
	st := newState()
	for i, noun := range nouns {
		kind, key := keyOf(noun)
		if kind == fileKind {
			key += strconv.Itoa(i)
		}
		st.kinds[kind].set(key, noun, revision)
	}
	st.revision = revision
	return st.snapshot()
}

// Standing returns what the cluster holds of a node, also when it has no record of its own yet. Callers must not change it.
func (s *Snapshot) Standing(node string) *holdfast.Standing {
	if st, ok := s.Standings.Get(node); ok {
		return st
	}
	return &holdfast.Standing{Node: node}
}

// cell is one entry: a value and the revision of its last change. It is not generic: every package that imports store would
// compile a B-tree for each table.
type cell struct {
	value    any // the *T of its table
	revision int64
}

// frozen is the Table of a snapshot.
type frozen[T any] struct {
	cells *btree.Map[string, cell]
}

func (t frozen[T]) Get(key string) (*T, bool) {
	c, ok := t.cells.Get(key)
	v, _ := c.value.(*T)
	return v, ok
}

func (t frozen[T]) Len() int { return t.cells.Len() }

func (t frozen[T]) All(prefix string) iter.Seq2[string, *T] {
	return func(yield func(string, *T) bool) {
		t.cells.Ascend(prefix, func(key string, c cell) bool {
			return strings.HasPrefix(key, prefix) && yield(key, c.value.(*T))
		})
	}
}

// revisionOf returns the revision of key's last change; 0 when it does not exist.
func (t frozen[T]) revisionOf(key string) int64 {
	c, _ := t.cells.Get(key)
	return c.revision
}

// NeedsEncryption reports whether any app has an encrypted network.
func (s *Snapshot) NeedsEncryption() bool {
	for _, app := range s.Apps.All("") {
		for _, n := range app.Networks {
			if n.Encrypted {
				return true
			}
		}
	}
	return false
}

// Removed reports whether people have taken a node out of the cluster.
func (s *Snapshot) Removed(node string) bool {
	a, ok := s.Admissions.Get("node/" + node)
	return ok && !a.Removed.IsZero()
}

// NodesRevision returns the revision of the last change to any node's admission or standing.
func (s *Snapshot) NodesRevision() (last int64) {
	for key := range s.Admissions.All("node/") {
		last = max(last, revisionOf(s, admissionKind, key), revisionOf(s, standingKind, key[len("node/"):]))
	}
	return last
}

// NodeName returns the name of a node, or its ID when there is no record of it.
func (s *Snapshot) NodeName(id string) string {
	if n, ok := s.Nodes.Get(id); ok {
		return n.Name
	}
	return id
}

// sessionHosts is on how many nodes the session store keeps its data, at the most.
const sessionHosts = 3

// ReleaseOf returns the release that svc is to have.
func (s *Snapshot) ReleaseOf(svc *holdfast.Service) (*holdfast.Release, bool) {
	return s.Releases.Get(ReleaseKey(svc.App, svc.Name, svc.Release))
}

// ReleaseOfReplica returns the release that r is of.
func (s *Snapshot) ReleaseOfReplica(r *holdfast.Replica) (*holdfast.Release, bool) {
	return s.Releases.Get(ReleaseKey(r.App, r.Service, r.Release))
}

// SessionsOf returns what the wanted release of the service with this key says of its sessions; nil: nothing.
func (s *Snapshot) SessionsOf(key string) *holdfast.Sessions {
	svc, ok := s.Services.Get(key)
	if !ok {
		return nil
	}
	rel, ok := s.ReleaseOf(svc)
	if !ok {
		return nil
	}
	return rel.Spec.Sessions
}

// Stored reports whether the session store keeps the key space of the service with this key: it does unless the service
// keeps its sessions elsewhere.
func (s *Snapshot) Stored(key string) bool {
	sessions := s.SessionsOf(key)
	return sessions == nil || sessions.InStore()
}

// SessionHosts returns the IDs, in order, of the nodes that keep the session store's data: the first of those that hold
// the cluster's state.
func (s *Snapshot) SessionHosts() []string {
	var members, all []string
	for id := range s.Nodes.All("") {
		all = append(all, id)
		if s.Standing(id).Role == holdfast.RoleMember {
			members = append(members, id)
		}
	}
	if len(members) == 0 {
		members = all // a node that is alone has no role
	}
	return members[:min(len(members), sessionHosts)]
}

// HomeOn returns the Home that governs a volume on a node: the one on that node, else the cluster-wide one on another node, else the
// zero Home.
func (s *Snapshot) HomeOn(volume, node string) holdfast.Home {
	var home holdfast.Home
	if h, ok := s.Homes.Get(volume); ok {
		home = *h
	}
	if h, ok := s.Homes.Get(perNodeHomeKey(volume, node)); ok && home.Node != node {
		home = *h
	}
	return home
}
