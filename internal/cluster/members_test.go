package cluster_test

import (
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
)

func TestNextMemberChange(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	leader := cluster.Seat{Node: "a", Known: true, Wanted: true, Voter: true, Leads: true, Zone: "z1"}
	voter := func(node string) cluster.Seat {
		return cluster.Seat{Node: node, Known: true, Wanted: true, Voter: true, Engine: 7}
	}
	free := func(node, zone string) cluster.Seat { return cluster.Seat{Node: node, Known: true, Zone: zone} }
	learner := cluster.Seat{Node: "b", Known: true, Wanted: true, Learner: true, Engine: 9}
	wanted := cluster.Seat{Node: "c", Known: true, Wanted: true}
	dead := voter("b")
	dead.Dead, dead.Since = true, now.Add(-cluster.GoneAfter-time.Second)
	rebooting := dead
	rebooting.Since = now.Add(-time.Minute)
	unwanted := voter("b")
	unwanted.Wanted = false
	leaving := leader
	leaving.Wanted, leaving.Pinned = false, true
	pinned := free("c", "z2")
	pinned.Pinned = true
	at := func(zone string, s cluster.Seat) cluster.Seat { s.Zone = zone; return s }
	for _, c := range []struct {
		what       string
		candidates []cluster.Seat
		do         cluster.SeatAct
		node       string
	}{
		{"one alone", []cluster.Seat{leader}, cluster.Nothing, ""},
		{"two nodes have one holder", []cluster.Seat{leader, free("b", "z2")}, cluster.Nothing, ""},
		{"the third makes three, another zone first", []cluster.Seat{leader, free("b", "z1"), free("c", "z2")}, cluster.WantMember, "c"},
		{"one at a time", []cluster.Seat{leader, free("b", "z1"), wanted}, cluster.Nothing, ""},
		{"no vote before all are there", []cluster.Seat{leader, learner, wanted}, cluster.Nothing, ""},
		{"then a vote", []cluster.Seat{leader, learner, voter("c")}, cluster.GiveVote, "b"},
		{"enough is enough", []cluster.Seat{leader, voter("b"), voter("c"), free("d", "z4")}, cluster.Nothing, ""},
		{"a reboot is no loss", []cluster.Seat{leader, rebooting, voter("c"), free("d", "z4")}, cluster.Nothing, ""},
		{"gone for good", []cluster.Seat{leader, dead, voter("c"), free("d", "z4")}, cluster.WantAgent, "b"},
		{"nobody to take its place", []cluster.Seat{leader, dead, voter("c")}, cluster.Nothing, ""},
		{"a role that people chose stays", []cluster.Seat{leader, free("b", "z1"), pinned}, cluster.WantMember, "b"},
		{"not wanted any more", []cluster.Seat{leader, unwanted, voter("c")}, cluster.TakeSeat, "b"},
		{"one that leads goes last", []cluster.Seat{leaving, unwanted, voter("c")}, cluster.TakeSeat, "b"},
		{"one that leads lets another lead first", []cluster.Seat{leaving, rebooting, voter("b"), dead, voter("c")}, cluster.HandOver, "b"},
		{"the only one that holds it needs another first", []cluster.Seat{leaving, free("b", "z2")}, cluster.WantMember, "b"},
		{"a zone that joins later", []cluster.Seat{leader, at("z1", voter("b")), at("z1", voter("c")), free("d", "z1"), free("e", "z2")}, cluster.WantMember, "e"},
		{"in place of one of the fullest", []cluster.Seat{leader, at("z1", voter("b")), at("z1", voter("c")), at("z2", voter("e"))}, cluster.WantAgent, "b"},
		{"once it votes", []cluster.Seat{leader, at("z1", voter("b")), at("z1", voter("c")), at("z2", learner)}, cluster.GiveVote, "b"},
		{"spread as far as it goes", []cluster.Seat{leader, at("z1", voter("c")), at("z2", voter("e")), free("f", "z2")}, cluster.Nothing, ""},
		{"too many", []cluster.Seat{leader, voter("b"), voter("c"), voter("d"), voter("e")}, cluster.WantAgent, "b"},
		{"too many, one of them gone for good", []cluster.Seat{leader, voter("a2"), dead, voter("c")}, cluster.WantAgent, "b"},
		{"too many, one of them away", []cluster.Seat{leader, voter("a2"), rebooting, voter("c")}, cluster.Nothing, ""},
	} {
		if got := cluster.NextSeat(c.candidates, 3, now); got.Do != c.do || got.Node != c.node {
			t.Errorf("%s: %s", c.what, got)
		}
	}
}
