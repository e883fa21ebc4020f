package plan_test

import (
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// converge is the script command that lets database members carry out their orders, one at a time, until nothing changes.
// Members whose image is "broken" exit instead.
func (s *scripted) converge() string {
	done := s.world.plan()
	for range 200 {
		if !s.obeyOrders() {
			return s.show(done)
		}
		done = append(done, s.world.plan()...)
	}
	s.t.Fatalf("the database does not settle:\n%s", s.show(done[len(done)-20:]))
	return ""
}

func (s *scripted) obeyOrders() bool {
	snap := s.snap()
	for id, r := range snap.Replicas.All("") {
		was, _ := snap.Statuses.Get(id)
		if was == nil {
			was = &holdfast.Status{}
		}
		rel, _ := snap.ReleaseOfReplica(r)
		switch {
		case was.State.Ended(), snap.NodeStatus(r.Node).Dead():
			continue
		case r.Desired == holdfast.Stop:
			s.exit(r, 0)
		case rel.Spec.Image == "broken":
			s.exit(r, 1)
		case rel.Spec.Database == nil:
			if was.Ready {
				continue
			}
			s.ready(r)
		default:
			st, ready := memberAfterOrders(snap, r)
			if reflect.DeepEqual(was.Database, st) && was.Ready == ready {
				continue
			}
			if s.starting(r); ready || was.State == holdfast.Running {
				s.ready(r)
			}
			s.status(r, func(to *holdfast.Status) { to.Database, to.Ready = st, ready })
		}
		return true
	}
	return false
}

// memberAfterOrders returns the status of a member without lag that has carried out its orders.
func memberAfterOrders(snap *store.Snapshot, r *holdfast.Replica) (st *holdfast.MemberStatus, ready bool) {
	db := snap.DatabaseOf(r.App, r.Service)
	runs := func(node string) bool {
		for id, other := range snap.Replicas.All("") {
			if st, ok := snap.Statuses.Get(id); ok && other.Node == node && other.Service == r.Service && !st.State.Ended() {
				return !snap.NodeStatus(node).Dead()
			}
		}
		return false
	}
	o := database.OrdersFor(db, r.Node, netip.Addr{})
	st = &holdfast.MemberStatus{State: holdfast.MemberStarting, Epoch: o.Epoch, Position: holdfast.DatabasePosition{Timeline: max(o.Timeline, 1)}}
	switch {
	case o.Role == database.Lead && (len(o.Sync) == 0 || slices.ContainsFunc(o.Sync, runs)):
		st.State, st.SystemID, st.Version = holdfast.MemberPrimary, "7", "17"
	case o.Role == database.Follow && runs(db.Primary):
		st.State = holdfast.MemberStandby
	case o.Role == database.Seal:
		st.State = holdfast.MemberSealed
	case o.Role == database.Demote:
		st.State = holdfast.MemberDemoted
	}
	return st, st.State == holdfast.MemberPrimary || st.State == holdfast.MemberStandby && db.Protected && slices.Contains(db.Voters, r.Node)
}

// database is the script command "db", with a verb or without.
func (s *scripted) database(args []string) string {
	if len(args) > 0 {
		verb := map[string]func(*store.Snapshot, string, string, string, time.Time) ([]plan.Action, error){
			"switchover": plan.Switchover, "promote": plan.ForcePromotion, "rebuild": plan.RebuildStandby,
		}[args[0]]
		return s.request(verb(s.snap(), "shop", "db", strings.Join(args[1:], ""), s.now))
	}
	var out strings.Builder
	for _, db := range s.snap().Databases.All("") {
		var members []string
		for _, m := range db.Members {
			members = append(members, m.Node)
		}
		fmt.Fprintf(&out, "%s of %q: %s, primary %q, open %t, protected %t, members %v, voters %v\n", db.Volume, db.Service, db.Phase, db.Primary, db.Open, db.Protected, members, db.Voters)
	}
	return out.String()
}
