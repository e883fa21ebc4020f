package store

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"strings"

	"github.com/holdfast/holdfast"
)

// NodeView is a KV that restricts what a worker may read and write. A worker reads everything that
// is not secret, and the secrets of the apps that have a replica on it. It writes only its own
// records.
type NodeView struct {
	KV
	Node     string
	Snapshot func() *Snapshot
	// SharedFile reports whether all nodes may read the named file. Gateway reports whether a
	// node's gateway may write key.
	SharedFile func(name string) bool
	Gateway    func(key string) bool
	// Redact returns value without any app secrets that it contains.
	Redact func(key string, value []byte) []byte
	// Backup reports whether the node may record that it holds a volume snapshot.
	Backup func(*Snapshot, *holdfast.Backup) bool
	// Refused is called with the reason for each refused commit.
	Refused func(error)
}

// Range implements KV.
func (v NodeView) Range(ctx context.Context, prefix string) ([]Entry, int64, error) {
	entries, revision, err := v.KV.Range(ctx, prefix)
	mine := assigned{}
	mine.follow(v.Node, entries)
	return v.show(entries, mine), revision, err
}

// Watch implements KV. Entries that become visible through a replica assignment arrive in the same
// batch as the assignment.
func (v NodeView) Watch(ctx context.Context, prefix string, from int64) (<-chan Batch, error) {
	ctx, cancel := context.WithCancel(ctx)
	batches, err := v.KV.Watch(ctx, prefix, from)
	var there []Entry
	if err == nil {
		there, _, err = v.KV.Range(ctx, root+replicaKind+"/")
	}
	if err != nil {
		cancel()
		return nil, err
	}
	mine := assigned{}
	mine.follow(v.Node, there)
	out := make(chan Batch)
	go func() {
		defer close(out)
		defer cancel()
		for b := range batches {
			apps := mine.follow(v.Node, b.Changes)
			changes, err := v.reveal(ctx, apps)
			if err != nil {
				return // the watcher falls back to Range
			}
			select {
			case out <- Batch{Revision: b.Revision, Changes: append(v.show(b.Changes, mine), changes...)}:
			case <-ctx.Done():
				return
			}
		}
	}()
	return out, nil
}

// assigned maps the IDs of a node's replicas to their apps. It is built from the entries sent to
// the node, because a snapshot may be at another revision. A node must never see its replica
// without the full release.
type assigned map[string]string

// follow applies changes and returns the apps of the changed replicas that are assigned to node.
func (a assigned) follow(node string, changes []Entry) (apps []string) {
	for _, c := range changes {
		id, ok := strings.CutPrefix(c.Key, root+replicaKind+"/")
		if !ok {
			continue
		}
		var r holdfast.Replica
		if c.Value == nil || json.Unmarshal(c.Value, &r) != nil || r.Node != node {
			delete(a, id)
			continue
		}
		a[id] = r.App
		if !slices.Contains(apps, r.App) {
			apps = append(apps, r.App)
		}
	}
	return apps
}

func (a assigned) has(app string) bool {
	for _, of := range a {
		if of == app {
			return true
		}
	}
	return false
}

// show filters and redacts entries for a node that runs the replicas in mine.
func (v NodeView) show(entries []Entry, mine assigned) []Entry {
	var out []Entry
	for _, e := range entries {
		app, _, _ := strings.Cut(strings.TrimPrefix(e.Key, root+TableOf(e.Key)+"/"), "/")
		switch TableOf(e.Key) {
		case fileKind:
			if !v.SharedFile(FileName(e.Key)) && !mine.has(app) {
				continue
			}
		case appKind, releaseKind, databaseKind, allocationKind:
			if e.Value != nil && !mine.has(app) {
				e.Value = v.Redact(e.Key, e.Value)
			}
		case eventKind, tokenKind, auditKind, webhookKind, secretKind:
			continue
		}
		out = append(out, e)
	}
	return out
}

// reveal returns the entries that only nodes with replicas of apps may read in full.
func (v NodeView) reveal(ctx context.Context, apps []string) (out []Entry, err error) {
	for _, app := range apps {
		for _, kind := range []string{appKind, releaseKind, fileKind, databaseKind, allocationKind} {
			key := root + kind + "/" + app
			entries, _, err := v.KV.Range(ctx, key)
			if err != nil {
				return nil, err
			}
			for _, e := range entries {
				if e.Key == key || strings.HasPrefix(e.Key, key+"/") { // skip apps whose name merely has this prefix
					out = append(out, e)
				}
			}
		}
	}
	return out, nil
}

// Commit implements KV. It refuses writes to records that the node does not own.
func (v NodeView) Commit(ctx context.Context, conditions []Condition, ops []Op) (int64, error) {
	for _, op := range ops {
		if !v.mayWrite(op) {
			err := holdfast.Errorf(holdfast.ErrInvalid, "node %s must not write %s: it is a worker; run the command on a member", v.Node, strings.TrimPrefix(op.Key, root))
			v.Refused(err)
			return 0, err
		}
	}
	return v.KV.Commit(ctx, conditions, ops)
}

func (v NodeView) mayWrite(op Op) bool {
	record, ok := op.Record()
	if !ok {
		return false
	}
	table, key, _ := strings.Cut(strings.TrimPrefix(op.Key, root), "/")
	switch table {
	case nodeKind, healthKind:
		return key == v.Node && record != nil
	case statusKind:
		st, put := record.(*holdfast.Status)
		return v.own(key) && (!put || st.Node == v.Node)
	case drainKind, occupancyKind:
		return op.ReportOf(v.Node)
	case backupKind:
		_, node, _ := strings.Cut(key, "/")
		b, put := record.(*holdfast.Backup)
		return node == v.Node && (!put || b.Node == node && v.Backup(v.Snapshot(), b))
	case eventKind:
		e, put := record.(*holdfast.Event)
		_, there := v.Snapshot().Events.Get(key)
		return put && !there && (e.Node == v.Node || v.own(e.Replica))
	case incarnationsKind: // a demoted member may lead a group until it has handed it over
		group, there := v.Snapshot().Incarnations.Get(key)
		return op.Value != nil && there && group.ByNode[v.Node] != 0
	case bindingKind: // the node may delete or report on the binding of its own volume
		h, there := v.Snapshot().VolumeBindings.Get(key)
		next, put := record.(*holdfast.VolumeBinding)
		return there && h.Node == v.Node && (record == nil || put && isReportOn(*h, *next))
	case moveKind: // the receiving node may report
		m, there := v.Snapshot().Moves.Get(key)
		next, put := record.(*holdfast.Move)
		return there && put && m.Active() && m.To == v.Node && isMoveReport(*m, *next)
	case auditKind:
		e, put := record.(*holdfast.AuditEntry)
		_, there := v.Snapshot().Audit.Get(key)
		return put && !there && e.Node == v.Node
	}
	return v.Gateway(op.Key)
}

// own reports whether a replica or hook belongs to the node: it is assigned to the node, or it is
// gone and the node's status for it remains.
func (v NodeView) own(id string) bool {
	snap := v.Snapshot()
	owner, _, _ := strings.Cut(id, ".")
	if r, ok := snap.Replicas.Get(owner); ok {
		return r.Node == v.Node
	}
	st, ok := snap.Statuses.Get(id)
	return ok && st.Node == v.Node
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
