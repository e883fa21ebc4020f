package safety_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan/safety"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

var data = []holdfast.Mount{{Type: "volume", Source: "data", Target: "/data"}}

// cluster is a state of nodes that run one replica of web each, all of them ready.
func cluster(kind holdfast.Kind, mounts []holdfast.Mount, nodes, members, replicas int, more ...any) *store.Snapshot {
	created := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	nouns := []any{
		&holdfast.Service{App: "shop", Name: "web", Release: 1},
		&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{
			Name: "web", Kind: kind, Mode: holdfast.Replicated, Replicas: replicas, Mounts: mounts,
		}},
	}
	ids := []string{"a", "b", "c", "d"}[:nodes]
	for i, id := range ids {
		role := holdfast.RoleWorker
		if i < members {
			role = holdfast.RoleMember
		}
		nouns = append(nouns, &holdfast.Node{ID: id, Name: id}, &holdfast.NodeStatus{Node: id, Role: role})
	}
	for i := range replicas {
		id := "shop-web-" + string(rune('1'+i))
		nouns = append(nouns,
			&holdfast.Replica{
				ID: id, App: "shop", Service: "web", Release: 1, Slot: i + 1, Node: ids[i%nodes], Desired: holdfast.Run, Created: created,
				Pinned: kind == holdfast.Stateful && mounts != nil,
			},
			&holdfast.Status{ID: id, State: holdfast.Running, Ready: true, ReadyAt: created.Add(300 * time.Millisecond)})
	}
	return store.NewSnapshot(1, append(nouns, more...)...)
}

func TestOutcomes(t *testing.T) {
	for _, tt := range []struct {
		name                     string
		kind                     holdfast.Kind
		mounts                   []holdfast.Mount
		nodes, members, replicas int
		fault                    api.Fault
		safe                     bool
		text                     string // expected in Lost, Until and Do
	}{
		{"two of a stateless", holdfast.Stateless, nil, 1, 1, 2, api.FaultReplicaDies, true, "other replicas serve requests"},
		{"one of a stateless", holdfast.Stateless, nil, 1, 1, 1, api.FaultReplicaDies, true, "about 300ms"},
		{"stateful with a volume", holdfast.Stateful, data, 1, 1, 1, api.FaultReplicaDies, true, "nothing that is on disk"},
		{"stateful in memory", holdfast.Stateful, nil, 1, 1, 1, api.FaultReplicaDies, false, "its in-memory state"},
		{"one machine", holdfast.Stateless, nil, 1, 1, 3, api.FaultNodeDown, false, "there is no other"},
		{"three, spread", holdfast.Stateless, nil, 3, 3, 3, api.FaultNodeDown, true, "replicas on other nodes serve requests"},
		{"three, all on one", holdfast.Stateless, nil, 3, 3, 1, api.FaultNodeDown, true, "2s to detect"},
		{"two members, spread", holdfast.Stateless, nil, 2, 2, 2, api.FaultNodeDown, true, "nothing is replaced until the node is back"},
		{"two members, on one", holdfast.Stateless, nil, 2, 2, 1, api.FaultNodeDown, false, "add nodes"},
		{"three, its volume on one", holdfast.Stateful, data, 3, 3, 1, api.FaultNodeLost, false, "everything in data"},
		{"three, uploads on one", holdfast.Stateless, data, 3, 3, 1, api.FaultNodeLost, false, "everything in data"},
		{"no replica", holdfast.Stateless, nil, 3, 3, 0, api.FaultReplicaDies, false, "already down"},
		{"most members", holdfast.Stateless, nil, 3, 3, 3, api.FaultQuorumLost, true, "none is replaced"},
		{"most members, stateful", holdfast.Stateful, data, 3, 3, 1, api.FaultQuorumLost, true, "nothing; not at all"},
		{"most members, stateful in memory", holdfast.Stateful, nil, 3, 3, 1, api.FaultQuorumLost, false, "its in-memory state; until quorum is back"},
		{"the agent of one machine", holdfast.Stateful, data, 1, 1, 1, api.FaultAgentDown, true, "not at all"},
		{"the agent of one of three, stateful", holdfast.Stateful, nil, 3, 3, 1, api.FaultAgentDown, false, "fenced after 1.5s"},
		{"power", holdfast.Stateful, data, 3, 3, 1, api.FaultPowerCut, true, "nothing that is on disk"},
		{"power, in memory", holdfast.Stateful, nil, 3, 3, 1, api.FaultPowerCut, false, "its in-memory state"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			snap := cluster(tt.kind, tt.mounts, tt.nodes, tt.members, tt.replicas)
			svc, _ := snap.Services.Get("shop/web")
			for _, o := range safety.Of(snap, svc).Outcomes {
				if o.Fault != tt.fault {
					continue
				}
				if text := o.Lost + "; " + o.Until + "; " + o.Remedy; o.Safe != tt.safe || !strings.Contains(text, tt.text) {
					t.Errorf("safe %v, %s; want %v, %s", o.Safe, text, tt.safe, tt.text)
				}
				return
			}
			t.Errorf("nothing is said of %q", tt.fault)
		})
	}
}

// A three-member cluster can lose one member, but not a second.
func TestDeadMemberReducesFaultTolerance(t *testing.T) {
	snap := cluster(holdfast.Stateless, nil, 4, 3, 1, &holdfast.NodeStatus{Node: "c", Role: holdfast.RoleMember, Liveness: holdfast.Dead})
	svc, _ := snap.Services.Get("shop/web")
	for _, o := range safety.Of(snap, svc).Outcomes {
		if o.Fault == api.FaultNodeDown && (o.Safe || !strings.Contains(o.Remedy, "bring back the nodes that are dead")) {
			t.Errorf("safe %t, %s", o.Safe, o.Remedy)
		}
	}
}

func outcome(snap *store.Snapshot, fault api.Fault) api.FaultOutcome {
	svc, _ := snap.Services.Get("shop/web")
	all := safety.Of(snap, svc).Outcomes
	return all[slices.IndexFunc(all, func(o api.FaultOutcome) bool { return o.Fault == fault })]
}

func TestOnlyCopiesThatExistCount(t *testing.T) {
	state := []any{&holdfast.VolumeBinding{Volume: "data", Node: "a"}}
	for _, step := range []struct {
		add  any
		lost string
	}{
		{&holdfast.App{Name: "shop", Volumes: map[string]holdfast.Volume{"data": {Snapshots: &holdfast.SnapshotPolicy{Copies: 1}}}}, "everything in data"},
		{&holdfast.Backup{Volume: "data", From: "a", Node: "a", Snapshot: "s"}, "everything in data"},
		{&holdfast.Backup{Volume: "data", From: "a", Node: "d", Snapshot: "s"}, "data written to data after"},
		{&holdfast.NodeStatus{Node: "d", Role: holdfast.RoleWorker, Liveness: holdfast.Dead}, "everything in data"},
	} {
		state = append(state, step.add)
		if o := outcome(cluster(holdfast.Stateful, data, 4, 3, 1, state...), api.FaultNodeLost); !o.DataLoss || !strings.Contains(o.Lost, step.lost) {
			t.Errorf("after %+v: %+v, want %q", step.add, o, step.lost)
		}
	}
}

func TestUDPServerIsNotAssumedStateless(t *testing.T) {
	for reason, safe := range map[string]bool{"declared": true, "keeps nothing": false} {
		snap := cluster(holdfast.Stateless, nil, 3, 3, 1, &holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{
			Kind: holdfast.Stateless, KindReason: reason, Ports: []holdfast.Port{{Target: 8303, Protocol: "udp"}},
		}})
		if o := outcome(snap, api.FaultNodeDown); o.Safe != safe {
			t.Errorf("%s: %+v", reason, o)
		}
	}
}

func TestSessionsInMemory(t *testing.T) {
	for _, tt := range []struct {
		nodes int
		fault api.Fault
		safe  bool
		lost  string
	}{
		{1, api.FaultAgentRestarts, false, "all sessions, if it is an upgrade"},
		{1, api.FaultNodeDown, false, "all sessions"},
		{3, api.FaultAgentRestarts, true, "nothing"},
		{3, api.FaultNodeDown, true, "nothing"},
		{3, api.FaultQuorumLost, false, "the last session writes"},
		{3, api.FaultPowerCut, false, "all sessions: they are in memory only"},
	} {
		snap := cluster(holdfast.Stateless, nil, tt.nodes, tt.nodes, tt.nodes,
			&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{
				Name: "web", Kind: holdfast.Stateless, Mode: holdfast.Replicated, Sessions: &holdfast.Sessions{Mode: holdfast.SharedSessions, InMemory: true},
			}}, &holdfast.Keyspace{App: "shop", Service: "web", InMemory: true})
		svc, _ := snap.Services.Get("shop/web")
		for _, o := range safety.Of(snap, svc).Outcomes {
			if o.Fault == tt.fault && (o.Safe != tt.safe || !strings.Contains(o.Lost, tt.lost)) {
				t.Errorf("%d nodes, %s: safe %v, lost: %s; want %v, %s", tt.nodes, o.Fault, o.Safe, o.Lost, tt.safe, tt.lost)
			}
		}
	}
}

func TestOnlySessionCopiesThatExistCount(t *testing.T) {
	snap := cluster(holdfast.Stateless, nil, 3, 3, 3, &holdfast.Keyspace{App: "shop", Service: "web"},
		&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{Sessions: &holdfast.Sessions{Mode: holdfast.SharedSessions}}},
		&holdfast.Incarnations{App: "shop", Service: "web", ByNode: map[string]uint64{"a": 1, "b": 2}, Voters: []uint64{1}})
	if o := outcome(snap, api.FaultNodeLost); !o.DataLoss {
		t.Errorf("one node has the sessions: %+v", o)
	}
}

func TestJobsHaveNoReport(t *testing.T) {
	snap := store.NewSnapshot(1, &holdfast.Service{App: "shop", Name: "job", Release: 1},
		&holdfast.Release{App: "shop", Service: "job", Number: 1, Spec: holdfast.Spec{Mode: holdfast.Job}})
	svc, _ := snap.Services.Get("shop/job")
	if r := safety.Of(snap, svc); r != nil {
		t.Errorf("a job has %+v", r)
	}
}

func TestAMissingVolumeIsNotSafe(t *testing.T) {
	missing := &holdfast.VolumeBinding{Volume: "data", Node: "a", ID: "x", Missing: true}
	app := &holdfast.App{Name: "shop"}
	running := cluster(holdfast.Stateful, data, 3, 3, 1, app, missing)
	waiting := cluster(holdfast.Stateful, data, 3, 3, 1, app, missing, &holdfast.Status{ID: "shop-web-1", State: holdfast.Preparing})
	for fault, ends := range map[api.Fault]bool{
		api.FaultReplicaDies: true, api.FaultNodeDown: true, api.FaultNodeLost: true, api.FaultPowerCut: true, api.FaultAgentRestarts: false, api.FaultQuorumLost: false,
	} {
		if o := outcome(running, fault); o.DataLoss != ends || o.Outage != ends || strings.Contains(o.Lost, "volume data, which is missing on node a") != ends {
			t.Errorf("while its replica still runs: %+v", o)
		}
		if o := outcome(waiting, fault); !o.DataLoss || !strings.Contains(o.Remedy, "volume recover data") || strings.Contains(o.Lost, "nothing") {
			t.Errorf("while its replica waits: %+v", o)
		}
	}
}

func TestStickySessionsAreLostWithTheQuorum(t *testing.T) {
	snap := cluster(holdfast.Stateless, nil, 3, 3, 3,
		&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{Sessions: &holdfast.Sessions{Mode: holdfast.StickySessions}}})
	if o := outcome(snap, api.FaultQuorumLost); !o.DataLoss || o.Outage {
		t.Errorf("%+v", o)
	}
}

func TestOwnedAndStickySessionsAreReportedAsStateful(t *testing.T) {
	for mode, want := range map[holdfast.SessionMode]holdfast.Kind{
		holdfast.OwnedSessions: holdfast.Stateful, holdfast.StickySessions: holdfast.Stateful,
		holdfast.SharedSessions: holdfast.Stateless, holdfast.SealedSessions: holdfast.Stateless,
	} {
		snap := cluster(holdfast.Stateless, nil, 3, 3, 3, &holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{
			Name: "web", Kind: holdfast.Stateless, Mode: holdfast.Replicated, Sessions: &holdfast.Sessions{Mode: mode},
		}})
		svc, _ := snap.Services.Get("shop/web")
		if got := safety.Of(snap, svc).Kind; got != want {
			t.Errorf("%s sessions: reported as %s, want %s", mode, got, want)
		}
	}
}

func TestOutcomesOnKubernetes(t *testing.T) {
	for _, tt := range []struct {
		kind    holdfast.Kind
		members int
		fault   api.Fault
		safe    bool
		text    string
	}{
		{holdfast.Stateless, 3, api.FaultNodeDown, true, "until Kubernetes notices"},
		{holdfast.Stateless, 1, api.FaultAgentRestarts, false, "the only gateway"},
		{holdfast.Stateful, 3, api.FaultAgentDown, true, "load balancer"},
		{holdfast.Stateful, 3, api.FaultNodeDown, false, "cannot fence"},
		{holdfast.Stateful, 3, api.FaultNodeLost, false, "unless its StorageClass"},
	} {
		records := []any{&holdfast.Replica{ID: "shop-web-1", App: "shop", Service: "web", Release: 1, Slot: 1, Node: holdfast.VirtualNodes[0], Desired: holdfast.Run}}
		for _, id := range []string{"a", "b", "c"}[:tt.members] {
			records = append(records, &holdfast.Node{ID: id, Pod: true})
		}
		mounts := map[holdfast.Kind][]holdfast.Mount{holdfast.Stateful: data}[tt.kind]
		o := outcome(cluster(tt.kind, mounts, tt.members, tt.members, 1, records...), tt.fault)
		if text := o.Lost + "; " + o.Until; o.Safe != tt.safe || !strings.Contains(text, tt.text) {
			t.Errorf("%s with %d members, %s: safe %v, %s; want %v, %s", tt.kind, tt.members, tt.fault, o.Safe, text, tt.safe, tt.text)
		}
	}
}

// The only replica runs on a. Its replacement must not depend on a registry.
func TestSafeOnlyIfAnotherNodeHasTheImage(t *testing.T) {
	const id, hook = "0123456789abcdef", "fedcba9876543210"
	has := func(node string, ids ...string) any {
		return &holdfast.NodeHealth{Node: node, Images: holdfast.ImageStatus{Stored: ids}}
	}
	release := func(change func(*holdfast.Spec)) any {
		r := &holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{
			Kind: holdfast.Stateless, Mode: holdfast.Replicated, Replicas: 1, Image: "example.com/web:1@sha256:" + id,
		}}
		change(&r.Spec)
		return r
	}
	arm := &holdfast.Node{ID: "c", Name: "c", Arch: "arm64"}
	for name, tt := range map[string]struct {
		state []any
		why   string // "" if it is safe
	}{
		"no copy": {nil, "unless a registry serves example.com/web:1: no other node has that image; wait until"},
		"a copy":  {[]any{has("d", id)}, ""},
		"a copy on a dead node": {
			[]any{has("d", id), &holdfast.NodeStatus{Node: "d", Role: holdfast.RoleWorker, Liveness: holdfast.Dead}}, "no other node has that image",
		},
		"the copy failed": {
			[]any{&holdfast.NodeHealth{Node: "b", Images: holdfast.ImageStatus{Errors: map[string]string{id: "disk full"}}}}, "node b cannot copy it: disk full",
		},
		"no copy of a hook's image": {
			[]any{has("d", id), release(func(s *holdfast.Spec) { s.Hooks.PreStart = []holdfast.Hook{{Image: "migrate@sha256:" + hook}} })}, "serves migrate:",
		},
		"no copy for one architecture":    {[]any{has("d", id), arm}, "no other arm64 node has that image"},
		"that architecture cannot run it": {[]any{has("d", id), arm, release(func(s *holdfast.Spec) { s.Architectures = []string{"amd64"} })}, ""},
	} {
		state := append([]any{release(func(*holdfast.Spec) {}), has("a", id, hook)}, tt.state...)
		snap := cluster(holdfast.Stateless, nil, 4, 3, 1, state...)
		for _, fault := range []api.Fault{api.FaultAgentDown, api.FaultNodeDown, api.FaultNodeLost} {
			if o := outcome(snap, fault); o.Safe != (tt.why == "") || !strings.Contains(o.Until+"; "+o.Remedy, tt.why) {
				t.Errorf("%s: %+v, want %q", name, o, tt.why)
			}
		}
		points := safety.SinglePoints(snap, "shop")
		if tt.why == "" && len(points) > 0 || tt.why != "" && (len(points) != 1 || !strings.Contains(points[0].Effect+"; "+points[0].Remedy, tt.why)) {
			t.Errorf("%s: single points %+v, want %q", name, points, tt.why)
		}
	}
}

func TestReplicatedVolume(t *testing.T) {
	type volume = holdfast.ReplicatedVolume
	state := func(change func(*volume), more ...any) *store.Snapshot {
		rv := &volume{Database: holdfast.Database{
			Volume: "data", ID: "1", Primary: "a", Open: true, Protected: true, Voters: []string{"b", "c"},
			Members: []holdfast.DatabaseMember{{Node: "a"}, {Node: "b"}, {Node: "c"}},
		}}
		change(rv)
		return cluster(holdfast.Stateful, data, 4, 3, 1, append([]any{
			rv, &holdfast.VolumeBinding{Volume: "data", Node: "a", Replicated: true},
			&holdfast.VolumeCopy{Volume: "data", ID: "1", Node: "a", MemberStatus: holdfast.MemberStatus{Lag: map[string]int64{"b": 0, "c": 0}}},
			&holdfast.App{Name: "shop", Volumes: map[string]holdfast.Volume{"data": {Name: "data", Replication: &rv.Replication}}},
		}, more...)...)
	}
	healthy := func(*volume) {}
	if o := outcome(state(healthy), api.FaultNodeLost); !o.Safe || len(safety.SinglePoints(state(healthy), "shop")) > 0 {
		t.Errorf("three current copies: %+v", o)
	}
	stateless := state(healthy)
	for _, rel := range stateless.Releases.All("") {
		rel.Spec.Kind = holdfast.Stateless
	}
	if o := outcome(stateless, api.FaultNodeLost); o.Lost != "nothing that was fsynced" {
		t.Errorf("a stateless service loses %q", o.Lost)
	}
	twoCopies := state(func(v *volume) { v.Voters, v.LastStandby = []string{"b"}, true })
	for why, snap := range map[string]*store.Snapshot{
		"already down":            state(func(v *volume) { v.Open = false }),
		"is already down":         state(func(v *volume) { v.Alone = time.Unix(1, 0) }),
		"everything in data":      state(func(v *volume) { v.Protected = false }),
		"its disk is full":        state(func(v *volume) { v.Risk = "its disk is full" }),
		"the only standby":        twoCopies,
		"no other node can run":   state(healthy, &holdfast.VolumeBinding{Volume: "data", Node: "a"}),
		"quorum would be lost":    state(healthy, &holdfast.NodeStatus{Node: "c", Role: holdfast.RoleWorker}),
		"fits on no other node":   state(healthy, &holdfast.NodeStatus{Node: "b", Drained: true}, &holdfast.NodeStatus{Node: "c", Drained: true}),
		"x-holdfast: {replicas: ": cluster(holdfast.Stateful, data, 3, 3, 1),
	} {
		if o := outcome(snap, api.FaultNodeLost); o.Safe || !strings.Contains(o.Lost+o.Until+o.Remedy, why) {
			t.Errorf("%+v, want %q", o, why)
		}
	}
	if impacts, _ := safety.OfNode(twoCopies, "b"); len(impacts) != 1 || !impacts[0].Down.Outage || impacts[0].Lost.DataLoss {
		t.Errorf("without the only standby: %+v", impacts)
	}
}
