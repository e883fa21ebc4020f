// Package backup decides which node is to take, keep and forget which snapshots of volumes, as the volumes' policies say.
// It is pure. May import the root package, store (for its snapshot), plan, plan/place and the standard library.
package backup

import (
	"cmp"
	"crypto/sha256"
	"slices"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
)

// Duty is a volume of which snapshots are to be taken.
type Duty struct {
	App    string
	Volume holdfast.Volume
	Home   holdfast.Home // the zero one: it lives nowhere yet
}

// Duties returns all volumes with a policy, by name.
func Duties(snap *store.Snapshot) []Duty {
	var out []Duty
	for _, app := range snap.Apps.All("") {
		for _, v := range app.Volumes {
			if v.Snapshots == nil || v.External || app.Removing {
				continue
			}
			d := Duty{App: app.Name, Volume: v}
			if h, ok := snap.Homes.Get(v.Name); ok {
				d.Home = *h
			}
			out = append(out, d)
		}
	}
	slices.SortFunc(out, func(a, b Duty) int { return cmp.Compare(a.Volume.Name, b.Volume.Name) })
	return out
}

// Next returns when the snapshot after the one of the time last is to be taken; the zero time when never.
func Next(p *holdfast.SnapshotPolicy, last time.Time) time.Time {
	if p.Every > 0 {
		return last.Add(p.Every.Std())
	}
	s, err := plan.ParseTrigger(holdfast.Trigger{Cron: p.Cron, Timezone: p.Timezone})
	if err != nil {
		return time.Time{} // refused when the file was loaded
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

// Why is the note that a snapshot by policy p carries.
func Why(p *holdfast.SnapshotPolicy) string {
	if p.Every > 0 {
		return "every " + p.Every.String()
	}
	return cmp.Or("at "+p.Cron+" "+p.Timezone, p.Cron)
}

// Holders returns the nodes that are to keep copies of d's snapshots: those that have some already, then those of another
// zone than the volume's home, then as chance has it for this volume, always the same. Nodes that are dead or drained
// keep none.
func Holders(snap *store.Snapshot, d Duty) []string {
	type candidate struct {
		node     string
		none     bool // has no copy yet
		near     bool // is in the home's zone
		shuffled [sha256.Size]byte
	}
	zone := func(node string) string {
		n, ok := snap.Nodes.Get(node)
		if !ok {
			return ""
		}
		return snap.Standing(node).Label(n, "zone")
	}
	if d.Home.Node == "" || d.Volume.Snapshots.Copies == 0 {
		return nil
	}
	var all []candidate
	for id := range snap.Nodes.All("") {
		if st := snap.Standing(id); id == d.Home.Node || st.Dead() || st.Drained {
			continue
		}
		b, ok := snap.Backups.Get(store.BackupKey(d.Volume.Name, id))
		all = append(all, candidate{
			node: id, none: !ok || b.Snapshot == "", near: zone(id) == zone(d.Home.Node),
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

// Keeps reports whether node is to keep snapshots of d: it is the volume's home or holds copies; or it has a copy as new
// as, or newer than, any that those who are to keep one have yet.
func Keeps(snap *store.Snapshot, d Duty, node string) bool {
	holders := Holders(snap, d)
	if node == d.Home.Node || d.Home.Node == "" || slices.Contains(holders, node) {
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

// Credible reports whether a node may say of itself that it has the snapshot in b: one that was to keep none would be taken for a
// holder by its word alone, and be sent the volume.
func Credible(snap *store.Snapshot, b *holdfast.Backup) bool {
	if was, ok := snap.Backups.Get(store.BackupKey(b.Volume, b.Node)); b.Snapshot == "" || ok && was.Snapshot == b.Snapshot {
		return true
	}
	for _, d := range Duties(snap) {
		switch {
		case d.Volume.Name != b.Volume:
		case d.Home.Node != "":
			return Keeps(snap, d, b.Node)
		default: // it is on each node that uses it
			for _, r := range snap.Replicas.All("") {
				if r.App == d.App && r.Node == b.Node {
					return true
				}
			}
		}
	}
	return false
}
