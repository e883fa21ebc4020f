package store

import (
	"encoding/json"
	"fmt"
	"iter"
	"strings"

	"github.com/tidwall/btree"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// tables has the table of each kind of record.
var tables = map[string]table{
	appKind:          tableAt(func(s *Snapshot) *Table[holdfast.App] { return &s.Apps }),
	serviceKind:      tableAt(func(s *Snapshot) *Table[holdfast.Service] { return &s.Services }),
	releaseKind:      tableAt(func(s *Snapshot) *Table[holdfast.Release] { return &s.Releases }),
	replicaKind:      tableAt(func(s *Snapshot) *Table[holdfast.Replica] { return &s.Replicas }),
	statusKind:       tableAt(func(s *Snapshot) *Table[holdfast.Status] { return &s.Statuses }),
	drainKind:        tableAt(func(s *Snapshot) *Table[holdfast.Drain] { return &s.Drains }),
	occupancyKind:    tableAt(func(s *Snapshot) *Table[holdfast.Occupancy] { return &s.Occupancies }),
	allocationKind:   tableAt(func(s *Snapshot) *Table[holdfast.Allocation] { return &s.Allocations }),
	moveKind:         tableAt(func(s *Snapshot) *Table[holdfast.Move] { return &s.Moves }),
	replicatedKind:   tableAt(func(s *Snapshot) *Table[holdfast.ReplicatedVolume] { return &s.ReplicatedVolumes }),
	copyKind:         tableAt(func(s *Snapshot) *Table[holdfast.VolumeCopy] { return &s.VolumeCopies }),
	nodeKind:         tableAt(func(s *Snapshot) *Table[holdfast.Node] { return &s.Nodes }),
	nodeStatusKind:   tableAt(func(s *Snapshot) *Table[holdfast.NodeStatus] { return &s.NodeStatuses }),
	livenessKind:     tableAt(func(s *Snapshot) *Table[holdfast.LivenessReport] { return &s.LivenessReports }),
	fileKind:         tableAt(func(s *Snapshot) *Table[holdfast.File] { return &s.Files }),
	eventKind:        tableAt(func(s *Snapshot) *Table[holdfast.Event] { return &s.Events }),
	sealedKind:       tableAt(func(s *Snapshot) *Table[holdfast.Sealed] { return &s.Sealed }),
	tokenKind:        tableAt(func(s *Snapshot) *Table[holdfast.Token] { return &s.Tokens }),
	principalKind:    tableAt(func(s *Snapshot) *Table[holdfast.Principal] { return &s.Principals }),
	ingressKind:      tableAt(func(s *Snapshot) *Table[holdfast.Ingress] { return &s.ingress }),
	rotationKind:     tableAt(func(s *Snapshot) *Table[holdfast.Rotation] { return &s.rotations }),
	auditKind:        tableAt(func(s *Snapshot) *Table[holdfast.AuditEntry] { return &s.Audit }),
	keyspaceKind:     tableAt(func(s *Snapshot) *Table[holdfast.Keyspace] { return &s.Keyspaces }),
	incarnationsKind: tableAt(func(s *Snapshot) *Table[holdfast.Incarnations] { return &s.Incarnations }),
	ownerKind:        tableAt(func(s *Snapshot) *Table[holdfast.VolumeOwner] { return &s.Owners }),
	bindingKind:      tableAt(func(s *Snapshot) *Table[holdfast.VolumeBinding] { return &s.VolumeBindings }),
	backupKind:       tableAt(func(s *Snapshot) *Table[holdfast.Backup] { return &s.Backups }),
	databaseKind:     tableAt(func(s *Snapshot) *Table[holdfast.Database] { return &s.Databases }),
	healthKind:       tableAt(func(s *Snapshot) *Table[holdfast.NodeHealth] { return &s.Health }),
	secretKind:       tableAt(func(s *Snapshot) *Table[holdfast.Secret] { return &s.Secrets }),
	webhookKind:      tableAt(func(s *Snapshot) *Table[holdfast.Webhook] { return &s.Webhooks }),
	leaderKind:       tableAt(func(s *Snapshot) *Table[leader] { return &s.leaders }),
	markKind:         tableAt(func(s *Snapshot) *Table[mark] { return &s.marks }),
}

// table gives untyped access to one Table of a snapshot. It keeps the generic types out of this package's structs: every importer
// would compile their methods again, once per table.
type table interface {
	decode(key string, value []byte) (record any, err error)
	cells(*Snapshot) *tree
	attach(*Snapshot, *tree)
}

// tree holds the cells of a table. Copies share their nodes, which later changes copy on write.
type tree = btree.Map[string, cell]

// cell is a value and the revision of its last change.
type cell struct {
	value    any // the *T of its table
	revision int64
}

// field is the table at a field of Snapshot.
type field[T any] func(*Snapshot) *Table[T]

func tableAt[T any](f field[T]) table { return f }

func (f field[T]) cells(s *Snapshot) *tree { return (*f(s)).(frozen[T]).cells }

func (f field[T]) attach(s *Snapshot, cells *tree) { *f(s) = frozen[T]{cells} }

// decode refuses a value that belongs under another key. Records are updated and deleted by the key that their value gives, so
// such a record could never be removed, and would direct writes at another one.
func (field[T]) decode(key string, value []byte) (any, error) {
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

// frozen is the Table of a snapshot.
type frozen[T any] struct {
	cells *tree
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
