// Package backup decides which nodes take, store and delete volume snapshots, according to the
// volumes' policies. It is pure. It may import package holdfast, internal/store (for snapshots of
// the state), internal/plan, internal/plan/place and the standard library.
package backup

import (
	"cmp"
	"crypto/sha256"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Job is a volume with a snapshot policy.
type Job struct {
	App     string
	Volume  holdfast.Volume
	Binding holdfast.VolumeBinding // zero if the volume is not bound to a node yet
}

// Jobs returns all volumes with a snapshot policy, sorted by name.
func Jobs(snap *store.Snapshot) []Job {
	var out []Job
	for _, app := range snap.Apps.All("") {
		for _, v := range app.Volumes {
			if v.Snapshots == nil || v.External || app.Removing {
				continue
			}
			d := Job{App: app.Name, Volume: v}
			if h, ok := snap.VolumeBindings.Get(v.Name); ok {
				d.Binding = *h
			}
			out = append(out, d)
		}
	}
	slices.SortFunc(out, func(a, b Job) int { return cmp.Compare(a.Volume.Name, b.Volume.Name) })
	return out
}

// Next returns when the next snapshot is due after one taken at last, or the zero time for never.
func Next(p *holdfast.SnapshotPolicy, last time.Time) time.Time {
	if p.Every > 0 {
		return last.Add(p.Every.Std())
	}
	s, err := plan.ParseTrigger(holdfast.Trigger{Cron: p.Cron, Timezone: p.Timezone})
	if err != nil {
		return time.Time{} // rejected when the Compose file was loaded
	}
	return s.Next(last)
}

// firstAfter is the age of a volume at its first snapshot, unless the schedule comes earlier.
const firstAfter = 10 * time.Second

// FirstDue reports whether a volume without a scheduled snapshot gets one now, ahead of its schedule. It waits for the replicas in
// users to finish starting: a copy of a half-initialised database is useless.
func FirstDue(snap *store.Snapshot, created time.Time, users []string, now time.Time) bool {
	return now.Sub(created) >= firstAfter && !slices.ContainsFunc(users, func(id string) bool {
		st, ok := snap.Statuses.Get(id)
		return !ok || st.State.Before(holdfast.Running)
	})
}

// Reason returns the note attached to snapshots taken under policy p.
func Reason(p *holdfast.SnapshotPolicy) string {
	if p.Every > 0 {
		return "every " + p.Every.String()
	}
	return cmp.Or("at "+p.Cron+" "+p.Timezone, p.Cron)
}

// Holders returns the nodes that should store copies of d's snapshots. It prefers nodes that already have a copy, then nodes
// outside the volume's zone, and breaks ties by a stable hash. It excludes dead and drained nodes.
func Holders(snap *store.Snapshot, d Job) []string {
	type candidate struct {
		node     string
		none     bool // has no copy yet
		near     bool // in the same zone as the volume
		shuffled [sha256.Size]byte
	}
	zone := func(node string) string {
		n, ok := snap.Nodes.Get(node)
		if !ok {
			return ""
		}
		return snap.NodeStatus(node).Label(n, "zone")
	}
	if d.Binding.Node == "" || d.Volume.Snapshots.Copies == 0 {
		return nil
	}
	var all []candidate
	for id := range snap.Nodes.All("") {
		if st := snap.NodeStatus(id); id == d.Binding.Node || st.Dead() || st.Drained {
			continue
		}
		b, ok := snap.Backups.Get(store.BackupKey(d.Volume.Name, id))
		all = append(all, candidate{
			node: id, none: !ok || b.Snapshot == "", near: zone(id) == zone(d.Binding.Node),
			shuffled: sha256.Sum256([]byte(d.Volume.Name + "/" + id)),
		})
	}
	slices.SortFunc(all, func(a, b candidate) int {
		return cmp.Or(place.FalseFirst(a.none, b.none), place.FalseFirst(a.near, b.near), slices.Compare(a.shuffled[:], b.shuffled[:]))
	})
	var out []string
	for _, c := range all[:min(len(all), d.Volume.Snapshots.Copies)] {
		out = append(out, c.node)
	}
	return out
}

// Keeps reports whether node should keep snapshots of d. That is the case for the volume's node,
// for its Holders, and for a node whose copy is newer than that of every holder.
func Keeps(snap *store.Snapshot, d Job, node string) bool {
	holders := Holders(snap, d)
	if node == d.Binding.Node || d.Binding.Node == "" || slices.Contains(holders, node) {
		return true
	}
	own, ok := snap.Backups.Get(store.BackupKey(d.Volume.Name, node))
	if !ok {
		return false
	}
	return !slices.ContainsFunc(holders, func(id string) bool {
		b, ok := snap.Backups.Get(store.BackupKey(d.Volume.Name, id))
		return ok && !b.Taken.Before(own.Taken)
	})
}

// MayReport reports whether a node may claim to have the snapshot in b. Without this check, any
// node could make itself a holder and be sent the volume.
func MayReport(snap *store.Snapshot, b *holdfast.Backup) bool {
	if b.Snapshot == "" {
		return b.Taken.IsZero()
	}
	was, ok := snap.Backups.Get(store.BackupKey(b.Volume, b.Node))
	if ok && was.Snapshot == b.Snapshot && was.Taken.Equal(b.Taken) {
		return true
	}
	for _, d := range Jobs(snap) {
		switch {
		case d.Volume.Name != b.Volume:
		case d.Binding.Node != "":
			hasCopy := ok && was.Snapshot != ""
			return b.Node == d.Binding.Node || slices.Contains(Holders(snap, d), b.Node) || hasCopy && Keeps(snap, d, b.Node)
		default: // the volume is on every node that uses it
			for _, r := range snap.Replicas.All("") {
				if r.App == d.App && r.Node == b.Node {
					return true
				}
			}
		}
	}
	return false
}
