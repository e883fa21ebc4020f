package safety

import (
	"cmp"

	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// stranded places the replicas of node on the other nodes. It returns the keys of the services with a replica that fits nowhere.
func stranded(snap *store.Snapshot, node string) map[string]bool {
	if snap.OnKubernetes() { // its capacity is unknown
		return nil
	}
	var others []place.Node
	for id, n := range snap.Nodes.All("") {
		if id != node && !snap.Removed(id) {
			others = append(others, place.Node{Node: n, Status: snap.NodeStatus(id), Stable: true})
		}
	}
	index, own := place.NewIndex(others), map[string]map[string]int{} // replicas by service and node
	var displaced []*holdfast.Release
	replicated := map[string]*replication{} // by service
	for id, r := range snap.Replicas.All("") {
		rel, ok := snap.ReleaseOfReplica(r)
		if st, reported := snap.Statuses.Get(id); !ok || reported && st.State.Ended() {
			continue
		}
		key := store.ServiceKey(r.App, r.Service)
		if own[key] == nil {
			own[key] = map[string]int{}
		}
		if r.Node != node {
			own[key][r.Node]++
			index.Add(r.Node, &rel.Spec, 1)
		} else if r.Desired == holdfast.Run && rel.Spec.Mode == holdfast.Replicated && rel.Spec.Database == nil {
			if svc, ok := snap.Services.Get(key); ok {
				replicated[key] = replicationOf(snap, svc, &rel.Spec)
			}
			if !r.Pinned || replicated[key] != nil {
				displaced = append(displaced, rel)
			}
		}
	}
	out, promoted := map[string]bool{}, map[string]string{} // the new node of each replicated volume
	for _, rel := range displaced {
		key := store.ServiceKey(rel.App, rel.Service)
		index.Settle()
		follows := cmp.Or(replicated[key], &replication{})
		want := place.Want{Spec: &rel.Spec, Among: follows.targets}
		for _, rv := range follows.volumes {
			want.Pin = cmp.Or(want.Pin, promoted[rv.Volume])
		}
		if to := index.Search(&rel.Spec, own[key], nil).Choose(want, nil).Node; to != "" {
			for _, rv := range follows.volumes {
				promoted[rv.Volume] = to
			}
			own[key][to]++
			index.Add(to, &rel.Spec, 1)
		} else {
			out[key] = true
		}
	}
	return out
}

// spread reports whether replicas on other nodes take over the clients of any one node.
func (f *facts) spread() bool { return len(f.runsOn) > 1 && f.interchangeable() }
