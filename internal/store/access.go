package store

import (
	"context"
	"encoding/json"
	"slices"
	"strings"

	"github.com/holdfast/holdfast"
)

// NodeView is the state as a node that does not hold it may see and write it: everything that is no secret, the secrets of
// the apps that it has a replica of, and its own records. It is a KV.
type NodeView struct {
	KV
	Node     string
	Snapshot func() *Snapshot
	// SharedFile says which files all nodes may see, by name, and Gateway which keys their gateways write.
	SharedFile func(name string) bool
	Gateway    func(key string) bool
	// Shorten returns what all nodes may see of a value that may have secrets of an app.
	Shorten func(key string, value []byte) []byte
	// Backup reports whether the node may say of itself that it has a snapshot.
	Backup func(*Snapshot, *holdfast.Backup) bool
	// Refused is told why a commit was refused.
	Refused func(error)
}

// Range implements KV.
func (v NodeView) Range(ctx context.Context, prefix string) ([]Entry, int64, error) {
	entries, revision, err := v.KV.Range(ctx, prefix)
	mine := assigned{}
	mine.follow(v.Node, entries)
	return v.show(entries, mine), revision, err
}

// Watch implements KV. What an assignment has made visible comes with it, in the same batch.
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
				return // who watches reads all again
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

// assigned are the replicas of one node, with their apps. It goes by the entries that the node is shown, not by a snapshot,
// which may be of another revision: a node must never see its replica and not the whole release of it.
type assigned map[string]string

// follow takes over changes, and returns the apps of the replicas among them that are the node's.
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

// show returns what the node sees of entries while mine are its replicas.
func (v NodeView) show(entries []Entry, mine assigned) []Entry {
	var out []Entry
	for _, e := range entries {
		app, _, _ := strings.Cut(strings.TrimPrefix(e.Key, root+TableOf(e.Key)+"/"), "/")
		switch TableOf(e.Key) {
		case fileKind:
			if !v.SharedFile(FileName(e.Key)) && !mine.has(app) {
				continue
			}
		case appKind, releaseKind:
			if e.Value != nil && !mine.has(app) {
				e.Value = v.Shorten(e.Key, e.Value)
			}
		case eventKind, tokenKind, auditKind:
			continue
		}
		out = append(out, e)
	}
	return out
}

// reveal returns what is shown whole, or at all, to nodes with replicas of apps only.
func (v NodeView) reveal(ctx context.Context, apps []string) (out []Entry, err error) {
	for _, app := range apps {
		for _, kind := range []string{appKind, releaseKind, fileKind} {
			key := root + kind + "/" + app
			entries, _, err := v.KV.Range(ctx, key)
			if err != nil {
				return nil, err
			}
			for _, e := range entries {
				if e.Key == key || strings.HasPrefix(e.Key, key+"/") { // not those of an app whose name begins alike
					out = append(out, e)
				}
			}
		}
	}
	return out, nil
}

// Commit implements KV; it refuses what is not the node's own to write.
func (v NodeView) Commit(ctx context.Context, conditions []Condition, ops []Op) (int64, error) {
	for _, op := range ops {
		if !v.mayWrite(op) {
			err := holdfast.Errorf(holdfast.ErrInvalid, "node %s must not write %s: it holds no copy of the state; ask a member", v.Node, strings.TrimPrefix(op.Key, root))
			v.Refused(err)
			return 0, err
		}
	}
	return v.KV.Commit(ctx, conditions, ops)
}

func (v NodeView) mayWrite(op Op) bool {
	noun, ok := op.Record()
	if !ok {
		return false
	}
	table, key, _ := strings.Cut(strings.TrimPrefix(op.Key, root), "/")
	switch table {
	case nodeKind:
		return key == v.Node && noun != nil
	case statusKind:
		st, put := noun.(*holdfast.Status)
		return v.own(key) && (!put || st.Node == v.Node)
	case drainKind:
		return op.DrainOf(v.Node)
	case backupKind:
		_, node, _ := strings.Cut(key, "/")
		b, put := noun.(*holdfast.Backup)
		return node == v.Node && (!put || b.Node == node && v.Backup(v.Snapshot(), b))
	case eventKind:
		e, put := noun.(*holdfast.Event)
		_, there := v.Snapshot().Events.Get(key)
		return put && !there && (e.Node == v.Node || v.own(e.Replica))
	case seatsKind: // a demoted member may lead a group until it has handed it over
		seats, there := v.Snapshot().Seats.Get(key)
		return op.Value != nil && there && seats.Seats[v.Node] != 0
	case homeKind: // that of a volume which it has removed, or reports on
		h, there := v.Snapshot().Homes.Get(key)
		next, put := noun.(*holdfast.Home)
		return there && h.Node == v.Node && (noun == nil || put && isReportOn(*h, *next))
	case auditKind:
		e, put := noun.(*holdfast.AuditEntry)
		_, there := v.Snapshot().Audit.Get(key)
		return put && !there && e.Node == v.Node
	}
	return v.Gateway(op.Key)
}

// own reports whether a replica, or a hook of one, is the node's: assigned to it, or gone, with a status of it left.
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
func isReportOn(h, next holdfast.Home) bool {
	if !next.Since.Equal(h.Since) {
		return false
	}
	h.ID, h.Missing, h.Since = next.ID, next.Missing, next.Since
	h.Device, h.DeviceID = next.Device, next.DeviceID
	return h == next
}
