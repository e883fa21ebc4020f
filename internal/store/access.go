package store

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// NodeView is a KV that restricts what a worker may read and write. A worker reads what is not secret, and the secrets of its own
// replicas. It writes only reports about itself. See the threat model in docs/concepts/security.md.
type NodeView struct {
	KV
	Node     string
	Snapshot func() *Snapshot
	// SharedFile reports whether all nodes may read the named file. Gateway reports whether a
	// member's gateway may write key.
	SharedFile func(name string) bool
	Gateway    func(key string) bool
	// Redact returns value without any app secrets that it contains.
	Redact func(key string, value []byte) []byte
	// Backup reports whether the node may record that it holds a volume snapshot.
	Backup func(*Snapshot, *holdfast.Backup) bool
	// Refused is called with the reason for each refused write.
	Refused func(error)
}

// publicTables are the tables that a worker reads in full. A table that is neither here nor in NodeView.show is hidden.
var publicTables = []string{
	serviceKind, replicaKind, statusKind, drainKind, occupancyKind, nodeKind, nodeStatusKind, livenessKind, sealedKind, principalKind, ingressKind,
	rotationKind, keyspaceKind, incarnationsKind, ownerKind, bindingKind, backupKind, moveKind, healthKind, leaderKind, markKind,
	replicatedKind, copyKind,
}

// Range implements KV.
func (v NodeView) Range(ctx context.Context, prefix string) ([]Entry, int64, error) {
	entries, revision, err := v.KV.Range(ctx, prefix)
	mine := assigned{}
	mine.follow(v.Node, entries)
	return v.show(entries, mine), revision, err
}

// Watch implements KV. Entries that become visible through a replica assignment arrive in the same batch as the assignment. prefix
// must cover the whole state, so that the watch also sees assignments end.
func (v NodeView) Watch(ctx context.Context, prefix string, from int64) (<-chan Batch, error) {
	if !strings.HasPrefix(root, prefix) {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "watch %s: a worker must watch the whole state", prefix)
	}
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
			revealed, err := v.reveal(ctx, mine.follow(v.Node, b.Changes))
			if err != nil {
				return // the watcher falls back to Range
			}
			select {
			case out <- Batch{Revision: b.Revision, Changes: append(v.show(b.Changes, mine), revealed...)}:
			case <-ctx.Done():
				return
			}
		}
	}()
	return out, nil
}

// assigned holds a node's replicas by ID. It is built from the entries sent to the node, because a snapshot may be at another
// revision. A node must never see its replica without the full release.
type assigned map[string]*holdfast.Replica

// follow applies changes, and returns the changed replicas that are assigned to node.
func (a assigned) follow(node string, changes []Entry) (changed []*holdfast.Replica) {
	for _, c := range changes {
		id, ok := strings.CutPrefix(c.Key, root+replicaKind+"/")
		if !ok {
			continue
		}
		r := new(holdfast.Replica)
		if c.Value == nil || json.Unmarshal(c.Value, r) != nil || r.Node != node {
			delete(a, id)
			continue
		}
		a[id], changed = r, append(changed, r)
	}
	return changed
}

func (a assigned) any(match func(*holdfast.Replica) bool) bool {
	for _, r := range a {
		if match(r) {
			return true
		}
	}
	return false
}

func releaseEntry(r *holdfast.Replica) string {
	return root + releaseKind + "/" + ReleaseKey(r.App, r.Service, r.Release)
}

// mountedFile identifies the content of a secret or config.
type mountedFile struct{ app, name, digest string }

// show filters and redacts entries for a node that runs the replicas in mine. It keeps an app's file only if entries also has a release
// of those replicas that mounts it.
func (v NodeView) show(entries []Entry, mine assigned) []Entry {
	runs, mounted := map[string]bool{}, map[mountedFile]bool{}
	if slices.ContainsFunc(entries, func(e Entry) bool { return TableOf(e.Key) == releaseKind }) {
		for _, r := range mine {
			runs[releaseEntry(r)] = true
		}
	}
	for _, e := range entries {
		if runs[e.Key] {
			release := decoded[holdfast.Release](e)
			for _, m := range release.Spec.Files {
				mounted[mountedFile{release.App, m.Name, m.Digest}] = true
			}
		}
	}
	var out []Entry
	for _, e := range entries {
		table, key, _ := strings.Cut(strings.TrimPrefix(e.Key, root), "/")
		app, _, _ := strings.Cut(key, "/")
		ofApp := func(r *holdfast.Replica) bool { return r.App == app }
		whole := true
		switch table {
		case fileKind:
			name := FileName(e.Key)
			if !v.SharedFile(name) && (!mine.any(ofApp) || e.Value != nil && !mounted[mountedFile{app, name, decoded[holdfast.File](e).Digest}]) {
				continue
			}
		case releaseKind:
			whole = runs[e.Key]
		case databaseKind:
			service := decoded[holdfast.Database](e).Service
			whole = mine.any(func(r *holdfast.Replica) bool { return ofApp(r) && r.Service == service })
		case appKind, allocationKind:
			whole = mine.any(ofApp)
		default:
			if !slices.Contains(publicTables, table) {
				continue
			}
		}
		if e.Value != nil && !whole {
			e.Value = v.Redact(e.Key, e.Value)
		}
		out = append(out, e)
	}
	return out
}

// decoded returns the record in e, or the zero value if there is none.
func decoded[T any](e Entry) (record T) {
	if json.Unmarshal(e.Value, &record) != nil {
		return *new(T)
	}
	return record
}

// reveal returns the current entries that a node needs to run replicas. It fails if the node no longer has a replica of one of their
// releases, because a watch that lags or starts in the past must not show later secrets.
func (v NodeView) reveal(ctx context.Context, replicas []*holdfast.Replica) ([]Entry, error) {
	byRelease, keys := assigned{}, map[string]bool{}
	var entries []Entry
	for _, r := range replicas {
		byRelease[releaseEntry(r)] = r
		for _, key := range []string{
			releaseEntry(r), root + appKind + "/" + r.App, root + fileKind + "/" + r.App, root + databaseKind + "/" + r.App, root + allocationKind + "/" + r.App,
		} {
			if keys[key] {
				continue
			}
			keys[key] = true
			found, _, err := v.KV.Range(ctx, key)
			if err != nil {
				return nil, err
			}
			entries = append(entries, slices.DeleteFunc(found, func(e Entry) bool { // apps whose name merely has this prefix
				return e.Key != key && !strings.HasPrefix(e.Key, key+"/")
			})...)
		}
	}
	for _, r := range byRelease { // after the secrets were read
		now, err := v.current(ctx, root+replicaKind+"/"+r.ID)
		if err != nil {
			return nil, err
		}
		if decoded[holdfast.Replica](now).Node != v.Node {
			return nil, errors.New("the replica is gone")
		}
	}
	return slices.DeleteFunc(v.show(entries, byRelease), func(e Entry) bool { // redacted, though the node may have them in full
		return TableOf(e.Key) == databaseKind && decoded[holdfast.Database](e).Password == ""
	}), nil
}

// current reads a key from the engine. The entry's revision is 0 if the key does not exist.
func (v NodeView) current(ctx context.Context, key string) (Entry, error) {
	entries, _, err := v.KV.Range(ctx, key)
	if len(entries) == 0 || entries[0].Key != key {
		return Entry{Key: key}, err
	}
	return entries[0], err
}
