package plan

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// create creates a replica of release in slot s. It reports false if the replica cannot be placed
// now.
func (w *serviceReconciler) create(s *slot, release int, why string) bool {
	rel := w.release(&w.svc, release)
	before := w.predecessor(rel, s)
	if before != nil && !before.ended() {
		w.blocked = obstacle{reason: "waits for " + before.ID + " to stop, whose volumes it takes over"}
		return false
	}
	if m := w.moveOf(&holdfast.Release{App: rel.App, Spec: *rel.Spec.InSlot(s.number)}); m != nil && m.Exclusive() {
		w.blocked = obstacle{reason: "waits for its volume to move to " + w.destination(m)}
		return false
	}
	if w.awaitsFormerWriter(rel) || w.awaitsPrimary(&rel.Spec) {
		return false
	}
	choice := w.place(rel, s)
	if choice.Node == "" {
		w.noCapacity(choice.Reason)
		return false
	}
	addrs, err := w.allocate(rel)
	if err != nil {
		w.noCapacity(err.Error())
		return false
	}
	r := w.observe(w.snap, &holdfast.Replica{
		ID: w.newID(s.number), App: w.svc.App, Service: w.svc.Name, Release: release, Slot: s.number, Node: choice.Node,
		Desired: holdfast.Run, Addresses: addrs, Reason: why, Created: w.now, Stops: w.svc.Stops,
	})
	r.Placed, r.Pinned = choice.Reason, w.pinned(&rel.Spec)
	if before != nil && before.Node == r.Node {
		r.Lineage = before.Lineage
	} else if rel.Spec.Inherits() {
		r.Lineage = r.ID
	}
	if s.latest != nil && s.latest.Release == release {
		r.Restarts = s.latest.Restarts
	}
	w.all = append(w.all, r)
	w.made[r.ID] = true
	w.ownByNode()[r.Node]++
	if !w.delegates {
		w.view.count(r, rel, 1)
		w.created = append(w.created, created{r, rel})
	}
	w.recordVolumeUse(r, rel)
	if release == w.svc.Release {
		s.news = append(s.news, r)
	} else {
		s.olds = append(s.olds, r)
	}
	a := w.replicaAction(r, holdfast.ReplicaCreated, why, "create replica %s of release %d", r.ID, release)
	if !w.delegates {
		a.Text += " on node " + r.Node
	}
	a.uses, a.puts = true, append(a.puts, w.addMember(r)...)
	a.depends = []any{
		&holdfast.Service{App: w.svc.App, Name: w.svc.Name}, &holdfast.App{Name: w.svc.App}, &holdfast.Node{ID: r.Node},
		&holdfast.NodeStatus{Node: r.Node},
	}
	w.add(a)
	return true
}

// allocate chooses the addresses of a new replica of rel. A pod gets its address from Kubernetes.
func (w *serviceReconciler) allocate(rel *holdfast.Release) (map[string]netip.Addr, error) {
	if w.delegates {
		return nil, nil
	}
	app, _ := w.snap.Apps.Get(w.svc.App)
	return w.clusterView().addresses.allocate(app, &rel.Spec)
}

// delegated is the reason for every placement on Kubernetes.
const delegated = "Kubernetes schedules its pod"

// capacityTimeout is how long a service waits for capacity before it is reported as needing
// intervention.
const capacityTimeout = 30 * time.Second

// noCapacity records that a replica cannot be placed now.
func (w *serviceReconciler) noCapacity(why string) {
	since := w.now
	if b := &w.svc.Backoff; b.Reason == why && !b.Since.IsZero() {
		since = b.Since
	}
	w.blocked = obstacle{reason: why, permanent: w.due(since.Add(capacityTimeout)), noCapacity: true}
}

const idLetters = "23456789abcdefghjkmnpqrstvwxyz"

// newID returns an unused replica ID.
func (w *serviceReconciler) newID(slot int) string {
	for {
		var tail [6]byte
		for i := range tail {
			tail[i] = idLetters[w.random.IntN(len(idLetters))]
		}
		id := fmt.Sprintf("%s-%s-%d-%s", w.svc.App, w.svc.Name, slot, tail[:])
		if _, taken := w.snap.Replicas.Get(id); !taken && !w.made[id] {
			return id
		}
	}
}

// view is the cluster-wide state needed for placement.
type view struct {
	addresses *addresses
	all       []place.Node // shared with the index; sorted by ID
	nodes     *place.Index
}

// created is a replica created by this plan.
type created struct {
	*replica
	release *holdfast.Release
}

// clusterView returns the view, building it on first use.
func (p *planner) clusterView() *view {
	if p.view != nil {
		return p.view
	}
	v := &view{addresses: reservedAddresses(p.snap)}
	for _, n := range p.snap.Nodes.All("") {
		v.all = append(v.all, p.candidate(n))
	}
	v.nodes = place.NewIndex(v.all)
	for _, r := range p.snap.Replicas.All("") {
		v.count(p.observe(p.snap, r), p.releaseOf(r.App, r.Service, r.Release), 1)
	}
	p.view = v
	return v
}

// candidate returns n as a placement candidate, without its current usage.
func (p *planner) candidate(n *holdfast.Node) place.Node {
	st := p.nodeStatus(n.ID)
	return place.Node{Node: n, Status: st, Only: p.snap.Nodes.Len() == 1, Stable: !p.cooling(st)}
}

// count adds the resources of a replica of rel, or subtracts them if by is negative. rel is nil if
// the release was deleted.
func (v *view) count(r *replica, rel *holdfast.Release, by int) {
	v.addresses.countReplica(r.Replica, r.reportedEnd, by)
	if rel != nil && !r.ended() {
		v.nodes.Add(r.Node, &rel.Spec, by)
	}
}

// place chooses a node for a replica of rel in slot s. It ignores the resources of the slot's
// current replicas, which the new one replaces.
func (w *serviceReconciler) place(rel *holdfast.Release, s *slot) place.Choice {
	want, waits := w.want(rel, s)
	if waits != "" {
		return place.Choice{Reason: waits}
	}
	if w.delegates {
		return place.Choice{Node: cmp.Or(want.Pin, slices.Concat(want.Among, holdfast.VirtualNodes)[0]), Reason: delegated}
	}
	if len(want.Among) > 0 {
		return place.Choose(w.candidates(s), want)
	}
	search := w.searches[rel.Number]
	if search == nil {
		search = w.clusterView().nodes.Search(&rel.Spec, w.ownByNode(), w.failuresByNode())
		w.searches[rel.Number] = search
	}
	choice := search.Choose(want, w.freed(s))
	if choice.Node == "" {
		choice = place.Choose(w.candidates(s), want)
	}
	return choice
}

// freed returns the resources held by the replicas in slot s.
func (w *serviceReconciler) freed(s *slot) []place.Freed {
	var out []place.Freed
	for _, list := range [][]*replica{s.olds, s.news, s.stopping} {
		for _, r := range list {
			f := place.Freed{Node: r.Node}
			if rel := w.release(&w.svc, r.Release); rel != nil {
				f.Spec = &rel.Spec
			}
			out = append(out, f)
		}
	}
	return out
}

// candidates returns all nodes as placement candidates for slot s.
func (w *serviceReconciler) candidates(s *slot) []place.Node {
	own, failures := w.ownByNode(), w.failuresByNode()
	out := slices.Clone(w.clusterView().all)
	at := make(map[string]*place.Node, len(out))
	for i := range out {
		n := &out[i]
		n.Own, n.Failures, at[n.ID] = own[n.ID], failures[n.ID], n
	}
	for _, f := range w.freed(s) {
		if n := at[f.Node]; n != nil {
			n.Without(f.Spec)
		}
	}
	return out
}

// ownByNode counts the service's replicas that have not ended, by node. A caller that adds a
// replica must update the map.
func (w *serviceReconciler) ownByNode() map[string]int {
	if w.own == nil {
		w.own = make(map[string]int)
		for _, r := range w.all {
			if !r.ended() {
				w.own[r.Node]++
			}
		}
	}
	return w.own
}

// failuresByNode counts the service's recently failed replicas by node. It returns nil in a
// single-node cluster.
func (w *serviceReconciler) failuresByNode() map[string]int {
	const lately = 5 * time.Minute
	if w.failures != nil || len(w.clusterView().all) < 2 {
		return w.failures
	}
	w.failures = make(map[string]int)
	for _, r := range w.all {
		if r.st.State == holdfast.Failed && w.now.Sub(r.st.Finished) < lately {
			w.failures[r.Node]++
		}
	}
	return w.failures
}

// nodeOf returns a node allowed by want that runs a replica of service, preferring the replica in
// the same slot. It returns "" if there is none.
func (w *serviceReconciler) nodeOf(service string, s *slot, want *place.Want) string {
	node := ""
	for _, r := range w.replicas[store.ServiceKey(w.svc.App, service)] {
		fits := r.alive() && r.st.State == holdfast.Running && want.Allows(r.Node)
		if fits && (node == "" || r.Slot == s.number) {
			node = r.Node
		}
	}
	return node
}
