package backup_test

import (
	"slices"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan/backup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

var noon = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// world is four nodes, a and b of one zone, and a volume on a, of which one copy is to be kept.
func world(more ...any) (*store.Snapshot, backup.Job) {
	policy := &holdfast.SnapshotPolicy{Every: holdfast.Duration(time.Minute), Keep: 3, Copies: 1}
	nouns := []any{
		&holdfast.App{Name: "shop", Volumes: map[string]holdfast.Volume{"data": {Name: "shop_data", Snapshots: policy}, "cache": {Name: "shop_cache"}}},
		&holdfast.VolumeBinding{Volume: "shop_data", Node: "a"},
	}
	for id, zone := range map[string]string{"a": "x", "b": "x", "c": "y", "d": "y"} {
		nouns = append(nouns, &holdfast.Node{ID: id, Name: id, Labels: map[string]string{"zone": zone}})
	}
	snap := store.NewSnapshot(1, append(nouns, more...)...)
	return snap, backup.Jobs(snap)[0]
}

func copyOn(node string, age time.Duration) *holdfast.Backup {
	return &holdfast.Backup{Volume: "shop_data", Node: node, From: "a", Snapshot: "s", Taken: noon.Add(-age)}
}

func TestHolders(t *testing.T) {
	_, d := world()
	chosen := backup.Holders(first(world()), d)
	if len(chosen) != 1 || chosen[0] != "c" && chosen[0] != "d" {
		t.Fatalf("%v hold a copy: want one of the other zone", chosen)
	}
	other := map[string]string{"c": "d", "d": "c"}[chosen[0]]
	for _, c := range []struct {
		name string
		more []any
		want []string // one of them
	}{
		{"one that has a copy keeps it, though it is in the volume's zone", []any{copyOn("b", 0)}, []string{"b"}},
		{"it is dead", []any{copyOn(chosen[0], 0), &holdfast.NodeStatus{Node: chosen[0], Liveness: holdfast.Dead}}, []string{other}},
		{"it is drained", []any{&holdfast.NodeStatus{Node: chosen[0], Drained: true}}, []string{other}},
		{"the volume has moved to it", []any{&holdfast.VolumeBinding{Volume: "shop_data", Node: chosen[0]}}, []string{"a", "b"}},
	} {
		snap, d := world(c.more...)
		if got := backup.Holders(snap, d); len(got) != 1 || !slices.Contains(c.want, got[0]) {
			t.Errorf("%s: %v, want one of %v", c.name, got, c.want)
		}
	}
}

func first[A, B any](a A, _ B) A { return a }

func TestKeeps(t *testing.T) {
	_, d := world()
	holder := backup.Holders(first(world()), d)[0]
	for _, c := range []struct {
		name string
		node string
		more []any
		want bool
	}{
		{"the home", "a", nil, true},
		{"the holder", holder, nil, true},
		{"one that never had any", "b", nil, false},
		{"one whose copy nobody else has yet", "b", []any{copyOn("b", time.Minute), &holdfast.NodeStatus{Node: "b", Drained: true}}, true},
		{"one whose copy is no newer than the holder's", "b", []any{copyOn("b", time.Minute), copyOn(holder, time.Minute), &holdfast.NodeStatus{Node: "b", Drained: true}}, false},
	} {
		if snap, d := world(c.more...); backup.Keeps(snap, d, c.node) != c.want {
			t.Errorf("%s: keeps is %v", c.name, !c.want)
		}
	}
}

// A node cannot make itself a holder, and so get a copy of another's volume.
func TestMayReport(t *testing.T) {
	_, d := world()
	holder := backup.Holders(first(world()), d)[0]
	drained := &holdfast.NodeStatus{Node: "b", Drained: true}
	for _, c := range []struct {
		name string
		node string
		more []any
		want bool
	}{
		{"the home", "a", nil, true},
		{"the holder", holder, nil, true},
		{"one that is to have none", "b", nil, false},
		{"one that is to have none any more, and has the newest", "b", []any{copyOn("b", 0), drained}, true},
		{"one that has noted that it has none", "b", []any{copyOn(holder, 0), &holdfast.Backup{Volume: "shop_data", Node: "b"}}, false},
		{"the same, before the holder has a copy", "b", []any{&holdfast.Backup{Volume: "shop_data", Node: "b"}}, false},
		{"one without replicas, of a volume that is at home nowhere", "b", []any{&holdfast.VolumeBinding{Volume: "shop_data"}}, false},
		{"one with a replica, of such a volume", "b", []any{&holdfast.VolumeBinding{Volume: "shop_data"}, &holdfast.Replica{ID: "r", App: "shop", Node: "b"}}, true},
	} {
		claim := &holdfast.Backup{Volume: "shop_data", Node: c.node, Snapshot: "new", Taken: noon}
		if snap, _ := world(c.more...); backup.MayReport(snap, claim) != c.want {
			t.Errorf("%s: credible is %v", c.name, !c.want)
		}
		claim.Snapshot = ""
		if snap, _ := world(c.more...); backup.MayReport(snap, claim) {
			t.Errorf("%s may date a copy that it does not have", c.name)
		}
		claim.Taken = time.Time{}
		if snap, _ := world(c.more...); !backup.MayReport(snap, claim) {
			t.Errorf("%s may not say that it has none", c.name)
		}
	}
}

func TestNext(t *testing.T) {
	for _, c := range []struct {
		policy holdfast.SnapshotPolicy
		want   time.Time
		why    string
	}{
		{holdfast.SnapshotPolicy{Every: holdfast.Duration(15 * time.Minute)}, noon.Add(15 * time.Minute), "every 15m0s"},
		{holdfast.SnapshotPolicy{Cron: "0 3 * * *", Timezone: "Europe/Berlin"}, time.Date(2026, 3, 2, 2, 0, 0, 0, time.UTC), "at 0 3 * * * Europe/Berlin"},
		{holdfast.SnapshotPolicy{Cron: "no schedule"}, time.Time{}, "at no schedule "},
	} {
		if got := backup.Next(&c.policy, noon); !got.Equal(c.want) || backup.Reason(&c.policy) != c.why {
			t.Errorf("%+v: next %v, %q; want %v, %q", c.policy, got, backup.Reason(&c.policy), c.want, c.why)
		}
	}
}
