package database

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func threeMembers() *holdfast.Database {
	return &holdfast.Database{
		Epoch: 7, SystemID: "1", Port: 5432, Primary: "a", Sync: []string{"b"}, Voters: []string{"a", "b"}, Protected: true,
		Members: []holdfast.DatabaseMember{{Node: "a"}, {Node: "b", Rebuilds: 2}, {Node: "c"}},
	}
}

func TestOrdersOfEachPhase(t *testing.T) {
	source := netip.MustParseAddr("10.0.0.1")
	lead := Orders{Role: Lead, Sync: []string{"b"}, Members: []string{"b", "c"}}
	promote, checkpoint := lead, lead
	promote.Promote, checkpoint.Checkpoint = true, true
	follow := Orders{Role: Follow, Source: netip.AddrPortFrom(source, 5432), Rebuilds: 2}
	for name, c := range map[string]struct {
		change           func(*holdfast.Database)
		primary, standby Orders
	}{
		"serving":             {func(*holdfast.Database) {}, lead, follow},
		"without data":        {func(db *holdfast.Database) { db.SystemID = "" }, lead, Orders{Role: Wait}},
		"before a switchover": {func(db *holdfast.Database) { db.Successor = "b" }, checkpoint, follow},
		"demoting":            {func(db *holdfast.Database) { db.Phase = holdfast.DatabaseDemoting }, Orders{Role: Demote}, follow},
		"sealing":             {func(db *holdfast.Database) { db.Phase = holdfast.DatabaseSealing }, Orders{Role: Seal}, Orders{Role: Seal}},
		"promoting":           {func(db *holdfast.Database) { db.Phase = holdfast.DatabasePromoting }, promote, follow},
	} {
		db := threeMembers()
		c.change(db)
		for node, want := range map[string]Orders{"a": c.primary, "b": c.standby} {
			want.Epoch, want.SystemID = db.Epoch, db.SystemID
			if diff := cmp.Diff(want, OrdersFor(db, node, source), cmpopts.EquateComparable(netip.AddrPort{})); diff != "" {
				t.Errorf("%s, member %s: %s", name, node, diff)
			}
		}
	}
	if o := OrdersFor(threeMembers(), "b", netip.Addr{}); o.Role != Follow || o.Source != (netip.AddrPort{}) {
		t.Errorf("while the primary has no address: %+v", o)
	}
}

func TestOnlyVotersOfAProtectedDatabaseAreSynchronous(t *testing.T) {
	db := threeMembers()
	if !AssignmentOf(db, "b", netip.Addr{}).Synchronous || AssignmentOf(db, "c", netip.Addr{}).Synchronous {
		t.Error("b, and not c, must be synchronous")
	}
	if db.Protected = false; AssignmentOf(db, "b", netip.Addr{}).Synchronous {
		t.Error("b is synchronous, although the primary commits alone")
	}
}

func TestEachProblemIsReportedOnce(t *testing.T) {
	r := Report{Status: holdfast.MemberStatus{State: holdfast.MemberPrimary, Warning: "fsync", Risk: "disk", Backup: holdfast.BackupStatus{Error: "denied"}}}
	var got []string
	for _, e := range r.Events(holdfast.MemberStatus{}) {
		got = append(got, e.Message)
	}
	if want := []string{"fsync", "writes to this primary can fail: disk", "denied"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	was := r.Status
	was.Backup.Error = "the previous attempt's"
	if events := r.Events(was); len(events) > 0 {
		t.Errorf("reported again: %+v", events)
	}
	if events := (Report{}).Events(was); len(events) > 0 {
		t.Errorf("reported after it ended: %+v", events)
	}
}
