package plan

import (
	"cmp"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan/failover"
	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// rebuildAfter is how long a standby's node may be dead before the standby is rebuilt on another one.
const rebuildAfter = 10 * time.Minute

// membership is the difference between a database's members and those that it should have.
type membership struct {
	wanted    int      // number of members
	leaving   []string // members to remove once that is safe
	vacancies int      // members to add
	free      []string // nodes that may get one
	// absent lists the standbys that stay although their nodes are dead, and unfilled counts the vacancies that only dead nodes
	// could fill. An open database does not wait for either.
	absent   []string
	unfilled int
}

// DatabaseReplicas returns how many members of the database service svc should run now: its replica count, but at most one per
// live node that may run it. A drain never takes the last standby away.
func DatabaseReplicas(snap *store.Snapshot, svc *holdfast.Service, spec *holdfast.Spec) int {
	m := planMembers(snap, svc, spec, cmp.Or(snap.DatabaseOf(svc.App, svc.Name), new(holdfast.Database)), time.Time{})
	return max(m.wanted-len(m.absent)-m.unfilled, min(m.wanted, 1))
}

// mayHost reports whether a member of svc may run on n, apart from the node's health.
func mayHost(snap *store.Snapshot, svc *holdfast.Service, spec *holdfast.Spec, n *holdfast.Node) bool {
	if holdfast.IsVirtual(n.ID) {
		return true
	}
	candidate := place.Node{Node: n, Status: snap.NodeStatus(n.ID), Only: snap.Nodes.Len() == 1}
	standby := spec.WithoutInitScripts()
	return !snap.Removed(n.ID) && candidate.Allowed(spec) && !slices.ContainsFunc(localData(snap, svc.App, &standby).Paths, func(p holdfast.HostPath) bool {
		nodes := svc.HostPath(p.Path).Nodes
		return len(nodes) > 0 && !slices.Contains(nodes, n.ID)
	})
}

// planMembers decides which members stay. Those on a drained or long-dead node stay only if no other node can take their place.
func planMembers(snap *store.Snapshot, svc *holdfast.Service, spec *holdfast.Spec, db *holdfast.Database, now time.Time) (m membership) {
	var good, poor []string
	open, drained, spare := 0, 0, 0
	for id, n := range snap.Hosts() {
		st, member := snap.NodeStatus(id), db.Member(id) != nil
		switch {
		case member && !mayHost(snap, svc, asContainer(spec), n), !member && (st.Drained || !mayHost(snap, svc, spec, n)):
		case st.Drained:
			drained, poor = drained+1, append(poor, id)
		case !member:
			if open, m.free = open+1, append(m.free, id); !st.Dead() {
				spare++
			}
		case st.Dead() && id != db.Primary && now.Sub(st.Since) >= rebuildAfter:
			open, poor = open+1, append(poor, id)
		default:
			open, good = open+1, append(good, id)
		}
	}
	if m.wanted = min(svc.DesiredReplicas(spec), max(open, min(2, open+drained), 1)); m.wanted == 0 {
		return m
	}
	valuable := func(a, b string) int {
		return cmp.Or(place.FalseFirst(a != db.Primary, b != db.Primary), place.FalseFirst(!slices.Contains(db.Sync, a), !slices.Contains(db.Sync, b)),
			cmp.Compare(db.Member(a).Slot, db.Member(b).Slot))
	}
	slices.SortFunc(good, valuable)
	slices.SortFunc(poor, valuable)
	staying := good[:min(len(good), m.wanted)]
	staying = append(staying, poor[:min(len(poor), max(m.wanted-len(staying)-spare, 0))]...)
	m.vacancies = m.wanted - len(staying)
	m.unfilled = max(m.vacancies-spare, 0)
	for _, member := range db.Members {
		if !slices.Contains(staying, member.Node) {
			m.leaving = append(m.leaving, member.Node)
		} else if db.Open && member.Node != db.Primary && snap.NodeStatus(member.Node).Dead() {
			m.absent = append(m.absent, member.Node)
		}
	}
	return m
}

// memberStays reports whether the member that r runs has nowhere else to go.
func memberStays(snap *store.Snapshot, svc *holdfast.Service, spec *holdfast.Spec, r *holdfast.Replica) bool {
	db := snap.DatabaseOf(svc.App, svc.Name)
	return db != nil && db.Member(r.Node) != nil && !slices.Contains(planMembers(snap, svc, spec, db, time.Time{}).leaving, r.Node)
}

// removeMembers removes the leaving members that no failover could need. Their volumes remain.
func (w *serviceReconciler) removeMembers() {
	db := w.db
	for _, node := range db.leaving {
		needed := slices.Contains(db.Voters, node) && !gone(w.snap, node)
		if node == db.Primary || needed || db.Phase == holdfast.DatabaseSealing || db.Phase == holdfast.DatabaseDemoting {
			continue
		}
		db.Members = slices.DeleteFunc(slices.Clone(db.Members), func(m holdfast.DatabaseMember) bool { return m.Node == node })
		w.addDatabase(failover.Change{
			Event: holdfast.DatabaseMemberRemoved, Text: "remove the standby of database " + db.Service + " on node " + w.snap.NodeName(node),
			Reason: "it is no longer needed there; its copy of volume " + db.Volume + " is kept",
		})
	}
}

// wantMembers keeps one slot per member and vacancy. Standbys are added only while there is a primary to copy.
func (w *serviceReconciler) wantMembers() {
	db, known := w.db, w.slots
	w.slots = nil
	take := func(number int) {
		i := slices.IndexFunc(known, func(s *slot) bool { return s.number == number })
		if i < 0 {
			w.slots = append(w.slots, &slot{number: number})
			return
		}
		w.slots, known = append(w.slots, known[i]), slices.Delete(known, i, i+1)
	}
	for _, m := range db.Members {
		take(m.Slot)
	}
	inUse := func(s *slot) bool { return !s.empty() || len(s.stopping) > 0 }
	vacancies := db.vacancies - db.unfilled
	switch i := slices.IndexFunc(known, inUse); {
	case len(db.Members) == 0 && i >= 0: // the single database that becomes the primary
		take(known[i].number)
		vacancies = 0
	case len(db.Members) == 0:
		vacancies = 1
	case db.SystemID == "" || db.Phase == holdfast.DatabaseSealing || w.nodeStatus(db.Primary).Dead():
		vacancies = 0
	}
	for number := 1; vacancies > 0; number++ {
		if !slices.ContainsFunc(w.slots, func(s *slot) bool { return s.number == number }) &&
			!slices.ContainsFunc(known, func(s *slot) bool { return s.number == number && inUse(s) }) {
			take(number)
			vacancies--
		}
	}
	for _, s := range known {
		w.stopSlot(s, scaledDown)
	}
	for _, node := range db.absent {
		w.slots = slices.DeleteFunc(w.slots, func(s *slot) bool { return s.number == db.Member(node).Slot })
	}
	slices.SortFunc(w.slots, func(a, b *slot) int { return cmp.Compare(a.number, b.number) })
}

// wantMember restricts want to the node of the member in slot s, or to the nodes that may get a new one. It returns why there is
// none, or "".
func (w *serviceReconciler) wantMember(want *place.Want, s *slot) (waits string) {
	if i := slices.IndexFunc(w.db.Members, func(m holdfast.DatabaseMember) bool { return m.Slot == s.number }); i >= 0 {
		node := w.db.Members[i].Node
		want.Pin, want.PinReason, want.Stays = node, "the node that has its copy of volume "+w.db.Volume, !gone(w.snap, node)
		if w.at(node).node == nil {
			return "waits for node " + node + ", which was removed from the cluster: it is " + want.PinReason
		}
		return ""
	}
	want.PinReason = "a node without a copy of volume " + w.db.Volume
	want.Among = slices.DeleteFunc(slices.Clone(w.db.free), func(node string) bool { return w.db.Member(node) != nil || w.ownByNode()[node] > 0 })
	if len(want.Among) == 0 {
		return "waits for " + want.PinReason
	}
	return ""
}

// addMember makes the new replica r a member if its slot has none, and returns the records to write with r.
func (w *serviceReconciler) addMember(r *replica) (records []any) {
	db := w.db
	if db == nil || db.Member(r.Node) != nil {
		return nil
	}
	if len(db.Members) == 0 {
		db.Primary = r.Node
	} else if w.snap.BindingOn(db.Volume, r.Node).Node != r.Node {
		records = append(records, &holdfast.VolumeBinding{Volume: db.Volume, Node: r.Node, Since: w.now, PerNode: true, Standby: true})
	}
	db.Members = append(slices.Clone(db.Members), holdfast.DatabaseMember{Node: r.Node, Slot: r.Slot})
	slices.SortFunc(db.Members, func(a, b holdfast.DatabaseMember) int { return cmp.Compare(a.Slot, b.Slot) })
	record := db.Database
	return append(records, &record)
}
