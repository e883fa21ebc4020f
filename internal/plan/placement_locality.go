package plan

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// localData returns the node-local files that replicas of spec, a service of app, depend on.
func localData(snap *store.Snapshot, app string, spec *holdfast.Spec) holdfast.LocalData {
	a, ok := snap.Apps.Get(app)
	if !ok {
		return holdfast.LocalData{}
	}
	return spec.LocalData(a.Volumes)
}

// volumeSlots returns the last slot of spec, a service of app, that has its volumes.
func volumeSlots(snap *store.Snapshot, app string, spec *holdfast.Spec) int {
	if a, ok := snap.Apps.Get(app); ok {
		if n, limited := spec.VolumeSlots(a.Volumes); limited && n > 0 {
			return n
		}
	}
	return math.MaxInt
}

// requirement collects what a replica needs on its node. The zero value allows every node.
type requirement struct {
	needs []need
	nodes []string // that meet all needs
}

type need struct {
	what  string // "volume shop_data", "/srv/pg"
	nodes []string
}

func (q *requirement) add(what string, nodes ...string) {
	if len(q.needs) == 0 {
		q.nodes = nodes
	}
	q.needs, q.nodes = append(q.needs, need{what, nodes}), intersect(q.nodes, nodes)
}

// strictest names the need that the fewest nodes meet.
func (q *requirement) strictest() string {
	return slices.MinFunc(q.needs, func(a, b need) int { return cmp.Compare(len(a.nodes), len(b.nodes)) }).what
}

// conflict explains a requirement that no node meets.
func (q *requirement) conflict(snap *store.Snapshot) string {
	var parts []string
	for _, n := range q.needs {
		parts = append(parts, n.what+" on "+nodeNames(snap, n.nodes))
	}
	return "no node has everything that it needs (" + strings.Join(parts, "; ") + ")"
}

// intersect returns the elements of a that are in b, in the order of a.
func intersect(a, b []string) []string {
	return slices.DeleteFunc(slices.Clone(a), func(id string) bool { return !slices.Contains(b, id) })
}

// want returns the placement request for slot s, or the reason that placement must wait.
func (w *serviceReconciler) want(rel *holdfast.Release, s *slot) (want place.Want, waits string) {
	want.Spec = &rel.Spec
	if w.db != nil && len(w.db.Members) > 0 {
		waits = w.wantMember(&want, s)
		return want, waits
	}
	if s.pin != "" {
		want.Pin, want.PinReason = s.pin, "the node of slot "+fmt.Sprint(s.number)
	} else if waits = w.wantData(&want, rel, s); waits != "" {
		return want, waits
	}
	if other, ok := strings.CutPrefix(rel.Spec.NetworkMode, "service:"); ok {
		node := w.nodeOf(other, s, &want)
		if node == "" {
			waits = "waits for a replica of " + other + ", whose network it shares"
			if want.PinReason != "" {
				waits += ", on " + want.PinReason
			}
			return want, waits
		}
		want.Pin, want.PinReason = node, "the node of "+other+", whose network it shares"
		want.Stays = want.Stays || w.hasDataOn(other, node) && !w.at(node).removed
	}
	return want, ""
}

// hasDataOn reports whether a replica of another service runs on node and has its local data there.
func (w *serviceReconciler) hasDataOn(service, node string) bool {
	return slices.ContainsFunc(w.replicas[store.ServiceKey(w.svc.App, service)], func(r *replica) bool {
		return r.Node == node && r.Desired == holdfast.Run && NeedsNode(w.snap, r.Replica)
	})
}

// evicted reports whether r, a replica of the target in slot s, must leave its node because the
// node is drained, or is degraded and has not started r.
func (w *serviceReconciler) evicted(r *replica, s *slot) bool {
	if w.db != nil { // its member leaves instead
		return false
	}
	stuck := r.nodeStatus.IsDegraded() && r.st.State.Before(holdfast.Starting) && w.snap.Nodes.Len() > 1
	if !r.nodeStatus.Drained && !stuck || w.target.Spec.Mode == holdfast.Global {
		return r.nodeStatus.Drained
	}
	want, _ := w.want(w.target, s)
	return !want.Stays || want.Pin != r.Node
}

// wantData restricts want to the nodes that have the replica's local data. It returns why there is none, or "".
func (w *serviceReconciler) wantData(want *place.Want, rel *holdfast.Release, s *slot) (waits string) {
	var need requirement
	local := w.require(&need, &w.svc, rel.Spec.InSlot(s.number))
	if before := w.predecessor(rel, s); before != nil {
		// Anonymous volumes are abandoned only if their node was removed and an operator has
		// recovered the other data elsewhere.
		recovered := (len(local.Volumes) > 0 || slices.ContainsFunc(local.Paths, writable)) && !slices.Contains(need.nodes, before.Node)
		if !recovered || !gone(w.snap, before.Node) {
			need.add("its anonymous volumes", before.Node)
		}
	}
	w.requireForPeers(&need, local, s.number)
	switch {
	case len(need.needs) == 0:
		return ""
	case len(need.nodes) == 0:
		return need.conflict(w.snap)
	case len(need.nodes) > 1:
		want.Among, want.PinReason = need.nodes, "a node that has "+need.strictest()
		return ""
	}
	want.Pin, want.PinReason = need.nodes[0], "the node that has "+need.strictest()
	want.Remedy, want.Stays = w.remedy(local, want.Pin), !w.at(want.Pin).removed
	if w.at(want.Pin).node == nil {
		return "waits for node " + want.Pin + ", which was removed from the cluster: it is " + want.PinReason + want.Remedy
	}
	return ""
}

// require adds the named volumes and host paths of spec, a release of svc, to need.
func (w *serviceReconciler) require(need *requirement, svc *holdfast.Service, spec *holdfast.Spec) holdfast.LocalData {
	local := localData(w.snap, svc.App, spec)
	for _, volume := range local.Volumes {
		if home := w.boundNode(volume); home != "" {
			need.add("volume "+volume, home)
		}
	}
	for _, p := range local.Paths {
		if nodes := svc.HostPath(p.Path).Nodes; len(nodes) > 0 {
			if p.Writable { // a later release may only read it, on more nodes
				nodes = nodes[:1]
			}
			need.add(p.Path, nodes...)
		} else if all := w.replicas[store.ServiceKey(svc.App, svc.Name)]; len(all) > 0 { // deployed before paths were recorded
			need.add(p.Path, slices.MaxFunc(all, byAge).Node)
		}
	}
	return local
}

// requireForPeers adds, where possible, the needs of the services that must follow this replica to its node: those that share its
// network, or a volume that it is about to create.
func (w *serviceReconciler) requireForPeers(need *requirement, local holdfast.LocalData, slot int) {
	created := slices.DeleteFunc(slices.Clone(local.Volumes), func(volume string) bool { return w.boundNode(volume) != "" })
	for _, peer := range w.snap.Services.All(w.svc.App + "/") {
		rel := w.release(peer, peer.Release)
		if rel == nil || peer.Name == w.svc.Name || rel.Spec.Mode == holdfast.Global || len(created) == 0 && rel.Spec.NetworkMode == "" {
			continue
		}
		both := *need
		if isVM(&rel.Spec) && !isVM(&w.target.Spec) && !w.delegates {
			both.add("VM support for "+peer.Name, slices.DeleteFunc(allowedNodes(w.snap, &rel.Spec), func(id string) bool { return w.nodeStatus(id).Drained })...)
		}
		volumes := w.require(&both, peer, rel.Spec.InSlot(slot)).Volumes
		if follows := rel.Spec.NetworkMode == "service:"+w.svc.Name || len(intersect(created, volumes)) > 0; follows && len(both.nodes) > 0 {
			*need = both
		}
	}
}

// remedy says what an operator can do if the node that has local never returns. It starts with "; ", or is "" unless the node is dead.
func (w *serviceReconciler) remedy(local holdfast.LocalData, node string) string {
	if at := w.at(node); at.node != nil && !at.status.Dead() {
		return ""
	}
	ifLost := "; "
	if !gone(w.snap, node) {
		ifLost = "; if the node is permanently lost: holdfast node rm " + w.snap.NodeName(node) + ", then "
	}
	switch {
	case slices.ContainsFunc(local.Volumes, w.snap.IsReplicated):
		return "; holdfast volume ls shows its failover"
	case len(local.Volumes) > 0:
		volume := local.Volumes[0]
		b := newestCopy(w.snap, volume, node)
		if b == nil {
			return "; no other node has a copy of it"
		}
		return fmt.Sprintf("; node %s has a copy of %s%sholdfast volume recover %s", w.snap.NodeName(b.Node), stamp(b.Taken), ifLost, volume)
	case len(local.Paths) > 0:
		return ifLost + "restore the files on another node and deploy with a placement constraint for that node"
	case len(local.Anonymous) > 0:
		return ifLost + "holdfast up -V --no-deps " + w.svc.Name + " starts it with empty volumes"
	}
	return ""
}

// pinned reports whether the planner would never, by itself, start the successor of a stateful replica of spec on another node while
// the replica can still write to their data.
func (w *serviceReconciler) pinned(spec *holdfast.Spec) bool {
	if spec.Kind != holdfast.Stateful || spec.Mode == holdfast.Job {
		return false
	}
	local := localData(w.snap, w.svc.App, spec)
	if slices.ContainsFunc(local.Volumes, w.snap.IsReplicated) { // a failover seals it off from its volumes, but not from shared storage
		app, _ := w.snap.Apps.Get(w.svc.App)
		return !slices.ContainsFunc(spec.Mounts, func(m holdfast.Mount) bool { return !m.ReadOnly && (m.Shared || app.Volumes[m.Source].Remote()) })
	}
	if spec.Mode == holdfast.Global || len(local.Volumes)+len(local.Anonymous) > 0 || slices.ContainsFunc(local.Paths, writable) {
		return true
	}
	// Whatever else it writes to is shared storage. Other nodes may become eligible while it runs, so that needs the fence.
	return !spec.Persists() && (local.OnOneNode(&w.svc) || place.NamesOneNode(spec.Placement.Constraints))
}

// NeedsNode reports whether r depends on files that only its node has, so that a drain leaves it there.
func NeedsNode(snap *store.Snapshot, r *holdfast.Replica) bool {
	svc, exists := snap.Services.Get(store.ServiceKey(r.App, r.Service))
	rel, ok := snap.ReleaseOfReplica(r)
	if exists && ok && rel.Spec.Database != nil {
		return memberStays(snap, svc, &rel.Spec, r)
	}
	if !exists || !ok || rel.Spec.Mode == holdfast.Global {
		return false
	}
	local := localData(snap, r.App, &rel.Spec)
	local.Volumes = slices.DeleteFunc(local.Volumes, func(volume string) bool { return canSwitchOver(snap, volume) })
	return local.OnOneNode(svc)
}

// NewestCopy returns the copy from which Recover would restore a volume if its node were lost; nil if no living node has one.
func NewestCopy(snap *store.Snapshot, volume string) *holdfast.Backup {
	h, ok := snap.VolumeBindings.Get(volume)
	if !ok {
		return nil
	}
	return newestCopy(snap, volume, h.Node)
}

// awaitUnreachable records that the service waits for the dead node of a pinned replica.
func (w *serviceReconciler) awaitUnreachable() {
	for _, s := range w.slots {
		all := slices.Concat(s.news, s.olds, s.stopping)
		i := slices.IndexFunc(all, (*replica).unreachable)
		if i < 0 || s.ready() {
			continue
		}
		if choice := w.place(w.target, s); choice.Node == "" {
			w.noCapacity(choice.Reason)
		} else {
			w.noCapacity(all[i].mayStillRun())
		}
		return
	}
}

// mayStillRun says why an unreachable replica holds up its successor, or the removal of its service.
func (r *replica) mayStillRun() string {
	return fmt.Sprintf("waits for node %[1]s, which is dead and may still run %[2]s; if it is permanently lost: holdfast node rm %[1]s", r.node.Name, r.ID)
}
