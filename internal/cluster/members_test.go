package cluster_test

import (
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
)

func TestNextMemberChange(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	leader := cluster.Candidate{Node: "a", Known: true, Wanted: true, Voter: true, Leads: true, Zone: "z1"}
	voter := func(node string) cluster.Candidate {
		return cluster.Candidate{Node: node, Known: true, Wanted: true, Voter: true, Engine: 7}
	}
	free := func(node, zone string) cluster.Candidate {
		return cluster.Candidate{Node: node, Known: true, Zone: zone}
	}
	learner := cluster.Candidate{Node: "b", Known: true, Wanted: true, Learner: true, Engine: 9}
	wanted := cluster.Candidate{Node: "c", Known: true, Wanted: true}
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
	at := func(zone string, s cluster.Candidate) cluster.Candidate { s.Zone = zone; return s }
	for _, c := range []struct {
		what       string
		candidates []cluster.Candidate
		do         cluster.MemberAction
		node       string
	}{
		{"one alone", []cluster.Candidate{leader}, cluster.Nothing, ""},
		{"two nodes have one holder", []cluster.Candidate{leader, free("b", "z2")}, cluster.Nothing, ""},
		{"the third makes three, another zone first", []cluster.Candidate{leader, free("b", "z1"), free("c", "z2")}, cluster.WantMember, "c"},
		{"one at a time", []cluster.Candidate{leader, free("b", "z1"), wanted}, cluster.Nothing, ""},
		{"no vote before all are there", []cluster.Candidate{leader, learner, wanted}, cluster.Nothing, ""},
		{"then a vote", []cluster.Candidate{leader, learner, voter("c")}, cluster.PromoteLearner, "b"},
		{"enough is enough", []cluster.Candidate{leader, voter("b"), voter("c"), free("d", "z4")}, cluster.Nothing, ""},
		{"a reboot is no loss", []cluster.Candidate{leader, rebooting, voter("c"), free("d", "z4")}, cluster.Nothing, ""},
		{"gone for good", []cluster.Candidate{leader, dead, voter("c"), free("d", "z4")}, cluster.WantWorker, "b"},
		{"nobody to take its place", []cluster.Candidate{leader, dead, voter("c")}, cluster.Nothing, ""},
		{"a role that people chose stays", []cluster.Candidate{leader, free("b", "z1"), pinned}, cluster.WantMember, "b"},
		{"not wanted any more", []cluster.Candidate{leader, unwanted, voter("c")}, cluster.RemoveMember, "b"},
		{"one that leads goes last", []cluster.Candidate{leaving, unwanted, voter("c")}, cluster.RemoveMember, "b"},
		{"one that leads lets another lead first", []cluster.Candidate{leaving, rebooting, voter("b"), dead, voter("c")}, cluster.HandOver, "b"},
		{"the only one that holds it needs another first", []cluster.Candidate{leaving, free("b", "z2")}, cluster.WantMember, "b"},
		{"a zone that joins later", []cluster.Candidate{leader, at("z1", voter("b")), at("z1", voter("c")), free("d", "z1"), free("e", "z2")}, cluster.WantMember, "e"},
		{"in place of one of the fullest", []cluster.Candidate{leader, at("z1", voter("b")), at("z1", voter("c")), at("z2", voter("e"))}, cluster.WantWorker, "b"},
		{"once it votes", []cluster.Candidate{leader, at("z1", voter("b")), at("z1", voter("c")), at("z2", learner)}, cluster.PromoteLearner, "b"},
		{"spread as far as it goes", []cluster.Candidate{leader, at("z1", voter("c")), at("z2", voter("e")), free("f", "z2")}, cluster.Nothing, ""},
		{"too many", []cluster.Candidate{leader, voter("b"), voter("c"), voter("d"), voter("e")}, cluster.WantWorker, "b"},
		{"too many, one of them gone for good", []cluster.Candidate{leader, voter("a2"), dead, voter("c")}, cluster.WantWorker, "b"},
		{"too many, one of them away", []cluster.Candidate{leader, voter("a2"), rebooting, voter("c")}, cluster.Nothing, ""},
	} {
		if got := cluster.NextMemberChange(c.candidates, 3, now); got.Do != c.do || got.Node != c.node {
			t.Errorf("%s: %s", c.what, got)
		}
	}
}
