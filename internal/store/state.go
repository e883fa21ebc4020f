package store

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/tidwall/btree"

	"github.com/holdfast/holdfast"
)

// state is the mutable source of snapshots. One goroutine applies batches to it and freezes it.
type state struct {
	revision int64
	kinds    map[string]kind
	last     *delta   // leads to the latest snapshot
	changes  []Change // since the latest snapshot

	apps         *live[holdfast.App]
	services     *live[holdfast.Service]
	releases     *live[holdfast.Release]
	replicas     *live[holdfast.Replica]
	statuses     *live[holdfast.Status]
	drains       *live[holdfast.Drain]
	occupancies  *live[holdfast.Occupancy]
	nodes        *live[holdfast.Node]
	nodeStatuses *live[holdfast.NodeStatus]
	liveness     *live[holdfast.LivenessReport]
	files        *live[holdfast.File]
	events       *live[holdfast.Event]
	sealed       *live[holdfast.Sealed]
	tokens       *live[holdfast.Token]
	principals   *live[holdfast.Principal]
	audit        *live[holdfast.AuditEntry]
	keyspaces    *live[holdfast.Keyspace]
	incarnations *live[holdfast.Incarnations]
	owners       *live[holdfast.VolumeOwner]
	bindings     *live[holdfast.VolumeBinding]
	backups      *live[holdfast.Backup]
	moves        *live[holdfast.Move]
	allocations  *live[holdfast.Allocation]
	databases    *live[holdfast.Database]
	health       *live[holdfast.NodeHealth]
	secrets      *live[holdfast.Secret]
	webhooks     *live[holdfast.Webhook]
	ingress      *live[holdfast.Ingress]
	rotations    *live[holdfast.Rotation]
	leaders      *live[leader]
	marks        *live[mark]
}

// kind is the type-independent interface of a table.
type kind interface {
	decode(key string, value []byte) (record any, err error)
	set(key string, record any, revision int64)
	remove(key string)
	clear()
}

func newState() *state {
	s := &state{
		apps: newLive[holdfast.App](), services: newLive[holdfast.Service](), releases: newLive[holdfast.Release](),
		replicas: newLive[holdfast.Replica](), statuses: newLive[holdfast.Status](), drains: newLive[holdfast.Drain](), occupancies: newLive[holdfast.Occupancy](),
		nodes: newLive[holdfast.Node](), nodeStatuses: newLive[holdfast.NodeStatus](), liveness: newLive[holdfast.LivenessReport](), files: newLive[holdfast.File](), events: newLive[holdfast.Event](), sealed: newLive[holdfast.Sealed](),
		tokens: newLive[holdfast.Token](), principals: newLive[holdfast.Principal](), audit: newLive[holdfast.AuditEntry](),
		keyspaces: newLive[holdfast.Keyspace](), incarnations: newLive[holdfast.Incarnations](),
		owners: newLive[holdfast.VolumeOwner](), bindings: newLive[holdfast.VolumeBinding](), backups: newLive[holdfast.Backup](), moves: newLive[holdfast.Move](),
		allocations: newLive[holdfast.Allocation](), databases: newLive[holdfast.Database](), leaders: newLive[leader](), marks: newLive[mark](), rotations: newLive[holdfast.Rotation](),
		health: newLive[holdfast.NodeHealth](), webhooks: newLive[holdfast.Webhook](), secrets: newLive[holdfast.Secret](), ingress: newLive[holdfast.Ingress](),
	}
	s.kinds = map[string]kind{
		appKind: s.apps, serviceKind: s.services, releaseKind: s.releases, replicaKind: s.replicas,
		statusKind: s.statuses, drainKind: s.drains, nodeKind: s.nodes, nodeStatusKind: s.nodeStatuses, livenessKind: s.liveness, fileKind: s.files,
		occupancyKind: s.occupancies, allocationKind: s.allocations, eventKind: s.events, sealedKind: s.sealed,
		tokenKind: s.tokens, principalKind: s.principals, auditKind: s.audit, keyspaceKind: s.keyspaces, incarnationsKind: s.incarnations,
		ownerKind: s.owners, bindingKind: s.bindings, backupKind: s.backups, moveKind: s.moves, databaseKind: s.databases, leaderKind: s.leaders, markKind: s.marks, rotationKind: s.rotations,
		healthKind: s.health, webhookKind: s.webhooks, secretKind: s.secrets, ingressKind: s.ingress,
	}
	return s
}

// apply applies one change. It ignores keys of unknown kinds, which a newer version may have
// written.
func (s *state) apply(e Entry) error {
	name, key, _ := strings.Cut(strings.TrimPrefix(e.Key, root), "/")
	k, known := s.kinds[name]
	switch {
	case !known:
		return nil
	}
	s.changes = append(s.changes, Change{name, key})
	if e.Value == nil {
		k.remove(key)
		return nil
	}
	record, err := k.decode(key, e.Value)
	if err != nil {
		return fmt.Errorf("decode %s: %w", e.Key, err)
	}
	k.set(key, record, e.Revision)
	return nil
}

func (s *state) clear() {
	s.last, s.changes = nil, nil
	for _, k := range s.kinds {
		k.clear()
	}
}

func (s *state) snapshot() *Snapshot {
	return &Snapshot{
		Revision: s.revision,
		Apps:     s.apps.freeze(), Services: s.services.freeze(), Releases: s.releases.freeze(),
		Replicas: s.replicas.freeze(), Statuses: s.statuses.freeze(), Drains: s.drains.freeze(), Occupancies: s.occupancies.freeze(),
		Nodes: s.nodes.freeze(), NodeStatuses: s.nodeStatuses.freeze(), LivenessReports: s.liveness.freeze(), Files: s.files.freeze(), Events: s.events.freeze(), Sealed: s.sealed.freeze(),
		Tokens: s.tokens.freeze(), Principals: s.principals.freeze(), Audit: s.audit.freeze(), Keyspaces: s.keyspaces.freeze(), Incarnations: s.incarnations.freeze(),
		Owners: s.owners.freeze(), VolumeBindings: s.bindings.freeze(), Backups: s.backups.freeze(), Moves: s.moves.freeze(), Databases: s.databases.freeze(),
		Allocations: s.allocations.freeze(), leaders: s.leaders.freeze(), marks: s.marks.freeze(), rotations: s.rotations.freeze(),
		Health: s.health.freeze(), Webhooks: s.webhooks.freeze(), Secrets: s.secrets.freeze(), ingress: s.ingress.freeze(),
		last: s.advance(),
	}
}

// live is a mutable table. Freezing shares its B-tree nodes, which later changes copy on write.
type live[T any] struct {
	cells *btree.Map[string, cell]
	last  frozen[T]
	dirty bool
}

func newLive[T any]() *live[T] {
	return &live[T]{cells: new(btree.Map[string, cell]), dirty: true}
}

func (l *live[T]) freeze() Table[T] {
	if l.dirty {
		l.last, l.dirty = frozen[T]{cells: l.cells.Copy()}, false
	}
	return l.last
}

// decode refuses a value that belongs under another key. Records are updated and deleted by the key that their value gives, so
// such a record could never be removed, and would direct writes at another one.
func (*live[T]) decode(key string, value []byte) (any, error) {
	v := new(T)
	if err := json.Unmarshal(value, v); err != nil {
		return nil, err
	}
	kind, own := keyOf(v)
	if kind == fileKind { // files are looked up by digest, so the number is ignored
		key = key[:strings.LastIndexByte(key, '/')+1]
	}
	if own != key || key == "" {
		return nil, fmt.Errorf("the value has key %q", own)
	}
	return v, nil
}

func (l *live[T]) set(key string, record any, revision int64) {
	l.cells.Set(key, cell{value: record.(*T), revision: revision})
	l.dirty = true
}

func (l *live[T]) remove(key string) {
	l.cells.Delete(key)
	l.dirty = true
}

func (l *live[T]) clear() {
	l.cells, l.dirty = new(btree.Map[string, cell]), true
}
