package failover_test

import (
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan/failover"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

var start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// healthy returns a database on timeline 1 with its primary on a, and standbys on b and c.
func healthy() (holdfast.Database, failover.Input) {
	db := holdfast.Database{
		Service: "db", Engine: holdfast.Postgres, SystemID: "1", Epoch: 5, Timeline: 1, Phase: holdfast.DatabaseActive, Since: start,
		Primary: "a", Replica: "a", Open: true, Protected: true, Sync: []string{"b", "c"}, Voters: []string{"b", "c"},
	}
	in := failover.Input{Standbys: true, Now: start}
	for i, node := range []string{"a", "b", "c"} {
		db.Members = append(db.Members, holdfast.DatabaseMember{Node: node, Slot: i + 1})
		in.Members = append(in.Members, failover.Member{Node: node, Name: node, Replica: node, Status: holdfast.MemberStatus{
			State: holdfast.MemberStandby, Epoch: db.Epoch, Position: holdfast.DatabasePosition{Timeline: 1},
		}})
	}
	in.Members[0].Status.State = holdfast.MemberPrimary
	return db, in
}

func sealedAt(db holdfast.Database, timeline uint32, offset uint64) holdfast.MemberStatus {
	return holdfast.MemberStatus{State: holdfast.MemberSealed, Epoch: db.Epoch, Position: holdfast.DatabasePosition{Timeline: timeline, Offset: offset}}
}

func TestStandbysAtRisk(t *testing.T) {
	db, in := healthy()
	for _, step := range []struct {
		b, c   string
		voters []string
		risk   string
	}{
		{"", "", []string{"b", "c"}, ""},
		{"stuck", "", []string{"c"}, ""},
		{"stuck", "refused", []string{"b", "c"}, "node b reports: stuck"},
		{"", "", []string{"b", "c"}, ""},
	} {
		in.Members[1].Status.Risk, in.Members[2].Status.Risk = step.b, step.c
		for range 2 {
			in.Members[0].Status.Epoch = db.Epoch
			db = failover.Step(db, in).Database
		}
		if !slices.Equal(db.Voters, step.voters) || !strings.HasSuffix(db.Risk, step.risk) || db.CanFailOver() != (step.risk == "") {
			t.Errorf("%+v: voters %v, risk %q", step, db.Voters, db.Risk)
		}
	}
}

func TestStandbysMustReachEachOther(t *testing.T) {
	db, in := healthy()
	in.Members[1].Unreachable = []string{"c"}
	if db = failover.Step(db, in).Database; db.CanFailOver() || db.Primary != "a" {
		t.Errorf("got %+v", db)
	}
}

// A standby that is cut off from the leader cannot report that it has stopped streaming.
func TestUnreachableStandbyPromisesNoFailover(t *testing.T) {
	db, in := healthy()
	in.Members[0].Unreachable = []string{"c"}
	if db = failover.Step(db, in).Database; db.CanFailOver() {
		t.Errorf("got %+v", db)
	}
}

func TestOneStandbyPromisesNoFailover(t *testing.T) {
	for durability, want := range map[holdfast.DatabaseDurability]bool{"": false, holdfast.DurabilityPreferred: true} {
		db, in := healthy()
		db.Sync, db.Voters, in.Durability = []string{"b"}, []string{"b"}, durability
		in.Members[2] = failover.Member{Node: "c", Down: "the node is dead"}
		if db = failover.Step(db, in).Database; db.CanFailOver() != want {
			t.Errorf("with durability %q: %+v", durability, db)
		}
	}
}

// If a standby's disk is full too, the primary stays, so that an administrator can still read and delete data.
func TestAPrimaryWithAFullDiskHandsOver(t *testing.T) {
	for full, want := range map[int]string{1: "b", 2: "", 3: ""} {
		db, in := healthy()
		for i := range full {
			in.Members[i].Status.Risk = "its disk is full"
		}
		for range 3 {
			in.Members[0].Status.Epoch = db.Epoch
			db = failover.Step(db, in).Database
		}
		if db.Successor != want {
			t.Errorf("with %d full disks, the successor is %q", full, db.Successor)
		}
	}
}

func TestAnUnassignedTimelineWinsNoElection(t *testing.T) {
	db, in := healthy()
	db.Phase, db.Open, db.Voters = holdfast.DatabaseSealing, false, []string{"c"}
	in.Members[0] = failover.Member{Node: "a", Down: "dead"}
	in.Members[1].Status, in.Members[2].Status = sealedAt(db, 2, 10), sealedAt(db, 1, 20)
	if db = failover.Step(db, in).Database; db.Primary != "c" || db.Timeline != 3 {
		t.Errorf("%s is promoted to timeline %d", db.Primary, db.Timeline)
	}
}

// Member c was promoted after the copy of the state was taken, and is absent when b is forced.
func TestNoTimelineIsReusedAfterARestore(t *testing.T) {
	force := func(engine holdfast.DatabaseEngine, after time.Duration) uint32 {
		db, in := healthy()
		db.Engine = engine
		db = failover.Reset(db, 1000, start.Add(after))
		in.Members[0], in.Members[2] = failover.Member{Node: "a", Down: "dead"}, failover.Member{Node: "c", Down: "dead"}
		in.Members[1].Status, db.Forced = sealedAt(db, 1, 10), "b"
		return failover.Step(db, in).Database.Timeline
	}
	if got := force(holdfast.Postgres, time.Hour); got <= 2 {
		t.Errorf("b gets timeline %d", got)
	}
	if first, second := force(holdfast.MariaDB, time.Hour), force(holdfast.MariaDB, time.Hour+time.Minute); first <= 2 || second <= first+1 {
		t.Errorf("two restores of one copy give timelines %d and %d", first, second)
	}
}

func TestASealedPrimaryGetsANewTimeline(t *testing.T) {
	db, in := healthy()
	db.Protected, db.Sync, db.Voters, in.Members = false, nil, nil, in.Members[:1]
	for range 2 {
		in.Members[0].Status = sealedAt(db, 1, 10)
		db = failover.Step(db, in).Database
	}
	if db.Primary != "a" || db.Timeline != 2 || db.Protected {
		t.Errorf("%s is the primary on timeline %d, protected: %v", db.Primary, db.Timeline, db.Protected)
	}
}

func TestTheEpochOvertakesThatOfAMember(t *testing.T) {
	db, in := healthy()
	db = failover.Reset(db, 1000, start)
	in.Members[1].Status = holdfast.MemberStatus{State: holdfast.MemberStarting, Epoch: 2000}
	if db = failover.Step(db, in).Database; db.Epoch <= 2000 {
		t.Errorf("the epoch is %d", db.Epoch)
	}
}

func TestImplausibleEpochsAreIgnored(t *testing.T) {
	for reported, want := range map[uint64]uint64{1<<53 - 1: 1 << 53, 1 << 53: 5, math.MaxUint64: 5} {
		db, in := healthy()
		in.Members[1].Status.Epoch = reported
		if got := failover.Step(db, in).Database.Epoch; got != want {
			t.Errorf("a member reports %d: the epoch is %d, want %d", reported, got, want)
		}
	}
}

func TestImplausibleTimelinesAreIgnored(t *testing.T) {
	for _, c := range []struct {
		engine              holdfast.DatabaseEngine
		other, chosen, want uint32
	}{
		{holdfast.Postgres, 500, 1, 501},
		{holdfast.Postgres, 1e6, 1, 2},
		{holdfast.Postgres, 1, 5000, 5001},
		{holdfast.MariaDB, 1e6, 1, 1e6 + 1},
		{holdfast.MariaDB, math.MaxUint32, 1, 2},
	} {
		db, in := healthy()
		db.Engine, db.Phase, db.Open, db.Forced = c.engine, holdfast.DatabaseSealing, false, "c"
		in.Members[0] = failover.Member{Node: "a", Down: "dead"}
		in.Members[1].Status.Position.Timeline, in.Members[2].Status = c.other, sealedAt(db, c.chosen, 20)
		if db = failover.Step(db, in).Database; db.Primary != "c" || db.Timeline != c.want {
			t.Errorf("%+v: %s is promoted to timeline %d", c, db.Primary, db.Timeline)
		}
	}
}

func TestStoppingDuringASwitchoverIsNoFailover(t *testing.T) {
	for _, phase := range []holdfast.DatabasePhase{holdfast.DatabaseDemoting, holdfast.DatabasePromoting} {
		db, _ := healthy()
		db.Phase, db.Open = phase, false
		got := failover.Step(db, failover.Input{Stopped: true, Now: start})
		announced := slices.ContainsFunc(got.Changes, func(c failover.Change) bool { return c.Event == holdfast.DatabaseFailover })
		if announced || !got.Database.FailedOver.IsZero() || got.Database.Phase != holdfast.DatabaseSealing {
			t.Errorf("%s: %+v", phase, got)
		}
	}
}

// A forced promotion leaves b's later commits behind. While those are being undone, b has a mix of two histories.
func TestPartialMemberOfAnAbandonedHistoryIsNotPromoted(t *testing.T) {
	for _, c := range []struct {
		offset  uint64
		partial bool
		want    string
	}{{9, false, "b"}, {5, true, "b"}, {9, true, "a"}} {
		db, in := healthy()
		db.Phase, db.Open, db.Timeline, db.Floor, db.Voters = holdfast.DatabaseSealing, false, 2, holdfast.DatabasePosition{Timeline: 1, Offset: 5}, []string{"b"}
		in.Now, in.Members = start.Add(time.Minute), []failover.Member{{Node: "b", Name: "b", Replica: "b", Partial: c.partial, Status: sealedAt(db, 1, c.offset)}}
		got := failover.Step(db, in).Database
		if got.Primary != c.want || slices.ContainsFunc(got.Remedies, func(r holdfast.DatabaseRemedy) bool { return strings.HasSuffix(r.Command, "--node b") }) {
			t.Errorf("%+v: the primary is %s, and the remedies are %v", c, got.Primary, got.Remedies)
		}
	}
}
