package store

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// errNotOwn is the reason for most refused writes.
var errNotOwn = errors.New("it is a worker; run the command on a member")

// Commit implements KV. It refuses writes to records that the node does not own. It omits a refused event or audit entry from a commit
// that has other writes, so that such an entry cannot hold back statuses.
func (v NodeView) Commit(ctx context.Context, conditions []Condition, ops []Op) (int64, error) {
	snap, now := v.Snapshot(), time.Now()
	var allowed []Op
	var refusal error
	for i, op := range ops {
		var reason error
		table := TableOf(op.Key)
		switch table {
		case eventKind, auditKind:
			op, reason = v.stamp(snap, op, now, i)
		case nodeKind, bindingKind, moveKind, incarnationsKind: // the rule depends on the previous value, in which snap may lag
			was, err := v.current(ctx, op.Key)
			if err != nil {
				return 0, err
			}
			if slices.ContainsFunc(conditions, func(c Condition) bool { return c.Key == op.Key && c.Revision != was.Revision }) {
				return 0, holdfast.Errorf(holdfast.ErrConflict, "%s has changed", op.Key)
			}
			conditions, reason = append(slices.Clip(conditions), Condition{op.Key, was.Revision}), v.checkWrite(snap, op, was)
		default:
			reason = v.checkWrite(snap, op, Entry{})
		}
		if reason == nil {
			allowed = append(allowed, op)
			continue
		}
		refusal = holdfast.Errorf(holdfast.ErrInvalid, "node %s must not write %s: %v", v.Node, strings.TrimPrefix(op.Key, root), reason)
		if v.Refused(refusal); table != eventKind && table != auditKind {
			return 0, refusal
		}
	}
	if len(allowed) == 0 && refusal != nil {
		return 0, refusal
	}
	return v.KV.Commit(ctx, conditions, allowed)
}

// checkWrite returns the reason why the node may not make op, or nil. was is the previous entry, if the table's rule needs it.
func (v NodeView) checkWrite(snap *Snapshot, op Op, was Entry) error {
	record, ok := op.Record()
	if !ok {
		return errNotOwn
	}
	promoted := snap.NodeStatus(v.Node).Role == holdfast.RoleMember // it uses this view until its agent has restarted
	switch table, key, _ := strings.Cut(strings.TrimPrefix(op.Key, root), "/"); table {
	case nodeKind:
		n, put := record.(*holdfast.Node)
		if ok = put && key == v.Node; ok && !promoted {
			return checkNode(snap, n, was)
		}
	case healthKind:
		ok = key == v.Node && record != nil
	case statusKind:
		st, put := record.(*holdfast.Status)
		ok = v.ownsStatus(snap, key) && (!put || st.Node == v.Node)
	case drainKind, occupancyKind:
		ok = op.ReportOf(v.Node)
	case backupKind:
		_, node, _ := strings.Cut(key, "/")
		b, put := record.(*holdfast.Backup)
		ok = node == v.Node && (!put || b.Node == node && v.Backup(snap, b))
	case copyKind:
		if ok = strings.HasSuffix(key, "/"+v.Node); ok && record != nil {
			rv, known := snap.ReplicatedVolumes.Get(strings.TrimSuffix(key, "/"+v.Node))
			ok = known && rv.Member(v.Node) != nil && len(op.Value) <= maxLogEntry
		}
	case incarnationsKind: // a demoted member may lead a group until it has handed it over
		ok = record != nil && decoded[holdfast.Incarnations](was).ByNode[v.Node] != 0
	case bindingKind: // the node may delete or report on the binding of its own volume
		h := decoded[holdfast.VolumeBinding](was)
		next, put := record.(*holdfast.VolumeBinding)
		ok = h.Node == v.Node && !h.Replicated && (!put || isReportOn(h, *next))
	case moveKind: // the receiving node may report
		m := decoded[holdfast.Move](was)
		next, put := record.(*holdfast.Move)
		ok = put && m.To == v.Node && m.Kind == holdfast.MoveFiles && m.Active() && isMoveReport(m, *next)
	default:
		ok = promoted && v.Gateway(op.Key)
	}
	if !ok {
		return errNotOwn
	}
	return nil
}

// PermittedNode returns n, the record that a node wants to write about itself. For a worker, the fields that decide which replicas it
// gets and which nodes become members keep their recorded values: Name, Labels, Arch, Pod, and Members unless that decreases.
func (s *Snapshot) PermittedNode(n holdfast.Node) holdfast.Node {
	if s.NodeStatus(n.ID).Role != holdfast.RoleWorker {
		return n
	}
	old, _ := s.Nodes.Get(n.ID)
	return s.permittedWorker(n, old)
}

// permittedWorker is PermittedNode for a worker whose previous record is old, or nil.
func (s *Snapshot) permittedWorker(n holdfast.Node, old *holdfast.Node) holdfast.Node {
	if old != nil {
		n.Name, n.Labels, n.Arch, n.Pod, n.Members = old.Name, old.Labels, cmp.Or(old.Arch, n.Arch), old.Pod, min(old.Members, n.Members)
	} else if joined, ok := s.Principals.Get("node/" + n.ID); ok {
		n.Name, n.Pod = joined.Name, s.OnKubernetes()
	}
	return n
}

// checkNode returns the reason why a worker may not replace its record in was with n, or nil.
func checkNode(snap *Snapshot, n *holdfast.Node, was Entry) error {
	var old *holdfast.Node
	before := decoded[holdfast.Node](was)
	if was.Value != nil {
		old = &before
	}
	if p := snap.permittedWorker(*n, old); p.Name != n.Name || !maps.Equal(p.Labels, n.Labels) || p.Arch != n.Arch || p.Pod != n.Pod || p.Members != n.Members {
		return errors.New("a worker cannot change its name, labels or architecture, or raise --members: restore its agent's flags, and use holdfast node label on a member")
	}
	for id, other := range snap.Nodes.All("") {
		takesAddr := n.Link.Addr.IsValid() && n.Link.Addr != before.Link.Addr && n.Link.Addr == other.Link.Addr
		takesKey := n.Link.Key != "" && n.Link.Key != before.Link.Key && n.Link.Key == other.Link.Key
		if (takesAddr || takesKey) && id != n.ID && !snap.Removed(id) {
			return fmt.Errorf("node %s has that address or WireGuard key in the cluster network", other.Name)
		}
	}
	return nil
}

// ownsStatus reports whether a replica is assigned to the node, or is gone and the node's status for it remains.
func (v NodeView) ownsStatus(snap *Snapshot, id string) bool {
	if r, ok := snap.Replicas.Get(id); ok {
		return r.Node == v.Node
	}
	st, ok := snap.Statuses.Get(id)
	return ok && st.Node == v.Node
}

// The events that a worker may report about its replicas, and about itself.
var (
	replicaEvents = []holdfast.EventType{
		holdfast.ReplicaReady, holdfast.ReplicaUnready, holdfast.ReplicaStopping, holdfast.ReplicaStopped, holdfast.ReplicaFailed, holdfast.ReplicaExposed,
		holdfast.DatabaseWarned, holdfast.DatabaseBackupFailed,
	}
	nodeEvents = []holdfast.EventType{
		holdfast.NodeJoined, holdfast.ImagesRemoved, holdfast.SnapshotFailed, holdfast.VolumeSetAside,
		holdfast.SessionsLost, holdfast.SessionsSetAside, holdfast.SessionsRefused,
	}
)

// localCaller matches the callers on a node's Unix socket, the only ones whose changes a worker serves.
var localCaller = regexp.MustCompile(`^(uid \d+|socket)$`)

// maxLogEntry limits the size of a worker's event or audit entry, in bytes.
const maxLogEntry = 32 << 10

// stamp checks the event or audit entry in op, the i-th write of a commit. It returns a write that appends the entry with this
// member's time, and with an ID that names the worker.
func (v NodeView) stamp(snap *Snapshot, op Op, now time.Time, i int) (Op, error) {
	id, ok := fmt.Sprintf("%016x-%08x@%s", now.UnixNano(), i, v.Node), false
	record, _ := op.Record() // nil unless it is well-formed
	switch e := record.(type) {
	case *holdfast.Event:
		r, known := snap.Replicas.Get(e.Replica)
		ofReplica := known && r.Node == v.Node && r.App == e.App && r.Service == e.Service && slices.Contains(replicaEvents, e.Type)
		ok = e.Node == v.Node && (ofReplica || e.Replica == "" && slices.Contains(nodeEvents, e.Type))
		e.ID, e.Time = id, now
	case *holdfast.AuditEntry:
		ok = e.Node == v.Node && localCaller.MatchString(e.Who)
		e.ID, e.Time, e.From = id, now, "worker "+snap.NodeName(v.Node)
	}
	value, err := json.Marshal(record)
	if !ok || err != nil || len(value) > maxLogEntry {
		return op, errors.New("a worker may only append short entries about itself and its replicas")
	}
	return Op{Key: root + TableOf(op.Key) + "/" + id, Value: value}, nil
}

// WorkerOf returns the worker that wrote the event or audit entry with this ID, or "" if a member wrote it.
func WorkerOf(id string) string {
	_, node, _ := strings.Cut(id, "@")
	return node
}

// isReportOn reports whether next differs from h only in what the volume's node observes.
func isReportOn(h, next holdfast.VolumeBinding) bool {
	if !next.Since.Equal(h.Since) {
		return false
	}
	h.ID, h.Missing, h.Since = next.ID, next.Missing, next.Since
	h.Device, h.DeviceID = next.Device, next.DeviceID
	return h == next
}

// isMoveReport reports whether next differs from m only in its report.
func isMoveReport(m, next holdfast.Move) bool {
	m.Report = next.Report
	was, errWas := json.Marshal(m)
	is, err := json.Marshal(next)
	return errWas == nil && err == nil && bytes.Equal(was, is)
}
