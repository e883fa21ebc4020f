package mirror

import (
	"maps"
	"net/netip"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A platform fault does not count against a release, so it causes no rollback.
func TestTheStatusOfARunningReplicaFollowsItsPod(t *testing.T) {
	type outcome struct {
		state           holdfast.State
		ready, platform bool
	}
	for name, c := range map[string]struct {
		change func(*Pod)
		want   outcome
	}{
		"its probe fails":          {func(p *Pod) { p.Ready = false }, outcome{state: holdfast.Running}},
		"it has no address":        {func(p *Pod) { p.IP = netip.Addr{} }, outcome{state: holdfast.Running}},
		"it exits with 0":          {func(p *Pod) { p.Exit = &Exit{} }, outcome{state: holdfast.Stopped}},
		"it crashes":               {func(p *Pod) { p.Exit = &Exit{Code: 1} }, outcome{state: holdfast.Failed}},
		"it runs out of memory":    {func(p *Pod) { p.Exit = &Exit{Code: 137, OOM: true} }, outcome{state: holdfast.Failed}},
		"its node rebooted":        {func(p *Pod) { p.Exit = &Exit{Code: 255, Lost: true} }, outcome{state: holdfast.Failed, platform: true}},
		"it restarted, unseen":     {func(p *Pod) { p.Restarts = 1 }, outcome{state: holdfast.Failed, platform: true}},
		"the kubelet evicts it":    {func(p *Pod) { p.Evicted, p.Exit = "low on memory", &Exit{Code: 137} }, outcome{state: holdfast.Failed, platform: true}},
		"it is being deleted":      {func(p *Pod) { p.Deleting = true }, outcome{state: holdfast.Draining}},
		"its deletion ends it":     {func(p *Pod) { p.Deleting, p.Exit = true, &Exit{} }, outcome{state: holdfast.Failed, platform: true}},
		"another pod has its name": {func(p *Pod) { p.UID = "other" }, outcome{state: holdfast.Failed, platform: true}},
	} {
		w := running(t, render.Deployment, 1)
		w.change("p0", c.change)
		updates, _ := Observe(w.State)
		if len(updates) != 1 {
			t.Fatalf("%s: %d updates", name, len(updates))
		}
		st := updates[0].Status
		if got := (outcome{st.State, st.Ready, st.Fault == holdfast.PlatformFault}); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestAReplicaTakesOnlyAFreePodThatWillLast(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Pod)
		taken  bool
	}{
		"a free pod":          {func(*Pod) {}, true},
		"of another identity": {func(p *Pod) { p.Identity = "2" }, false},
		"of another workload": {func(p *Pod) { p.Workload.Name = "api" }, false},
		"being deleted":       {func(p *Pod) { p.Deleting = true }, false},
		"marked for removal":  {func(p *Pod) { p.Marked = true }, false},
		"finished":            {func(p *Pod) { p.Finished = true }, false},
		"on a dead node":      {func(p *Pod) { p.Node = "dead" }, false},
	} {
		w := running(t, render.Deployment, 1)
		w.nodes["dead"] = Node{Down: true}
		w.add(w.Replicas[0].Release)
		w.Pods["free"] = &Pod{Name: "free", UID: "free", Workload: w.workload, Identity: "1", Node: "n1"}
		w.change("free", c.change)
		updates, _ := Observe(w.State)
		if want := map[bool]string{true: "free"}[c.taken]; len(updates) != 1 || updates[0].Status.Pod.Name != want {
			t.Errorf("%s: got %+v", name, updates)
		}
	}
}

func TestWhatScaleDeletesAndKeeps(t *testing.T) {
	stopped := func(w *world) {
		w.Replicas[0].Replica.Desired = holdfast.Stop
		delete(w.Pods, "p0")
	}
	extra := func(w *world, p Pod) {
		p.Name, p.UID, p.Workload, p.Identity, p.Grace = "extra", "extra", w.workload, "1", 20
		w.Pods["extra"] = &p
	}
	for name, c := range map[string]struct {
		kind           string
		change         func(*world)
		states, writes string
	}{
		"a former release's workload is removed": {render.Deployment, func(w *world) { stopped(w); w.have.Current = false }, "stopped", "remove"},
		"the current one stays without pods":     {render.Deployment, stopped, "stopped", "scale to 0"},
		"a former one stays while it serves":     {render.Deployment, func(w *world) { w.have.Current = false }, "running", ""},
		"a former one stays while it drains": {render.Deployment, func(w *world) {
			w.Replicas[0].Replica.Desired, w.have.Current = holdfast.Stop, false
		}, "draining", ""},
		"an evicted pod is cleaned up": {render.Deployment, func(w *world) { extra(w, Pod{Finished: true}) }, "running", "delete extra in 20"},
		"a surplus pod goes, not the one that serves": {render.Deployment, func(w *world) {
			extra(w, Pod{Node: "n1", Started: w.Now, Ready: true})
			w.have.Count = 2
		}, "running", "mark extra"},
		"a crashed pod stays until the planner decides": {render.StatefulSet, func(w *world) { w.Pods["p0"].Exit = &Exit{Code: 1} }, "failed", ""},
		"a stateful slot never has two pods":            {render.StatefulSet, func(w *world) { w.add(w.Replicas[0].Release) }, "running preparing", ""},
		"a grace period of 0 is not a forced deletion": {render.StatefulSet, func(w *world) {
			w.Replicas[0].Replica.Desired, w.Replicas[0].Replica.Grace = holdfast.Stop, new(holdfast.Duration)
		}, "stopping", "delete p0 in 1, scale to 0"},
		"a finished job keeps its log": {render.Job, func(w *world) {
			w.Pods["p0"].Exit, w.Pods["p0"].Finished, w.have.Current = &Exit{}, true, false
		}, "stopped", ""},
	} {
		t.Run(name, func(t *testing.T) {
			w := running(t, c.kind, 1)
			c.change(w)
			w.expect(t, c.states, c.writes)
		})
	}
}

func TestADeletedJobDoesNotRunAgain(t *testing.T) {
	w := running(t, render.Job, 1)
	w.Replicas[0].Status.State, w.Pods["p0"].Started = holdfast.Preparing, time.Time{}
	for _, step := range Scale(w.State, nil) {
		if step.Apply {
			t.Errorf("%v is created again", step.Workload)
		}
	}
}

// r0 is the primary's replica, and r1 a standby's.
func TestClientsReachOnlyTheOpenPrimaryAndCurrentStandbys(t *testing.T) {
	writer, reader, both, neither := Roles{Primary: true, Ready: true}, Roles{Reader: true, Ready: true}, Roles{true, true, true}, Roles{Ready: true}
	for name, c := range map[string]struct {
		change func(db *holdfast.Database, primary, standby *Replica)
		want   map[string]Roles
	}{
		"healthy":                {func(*holdfast.Database, *Replica, *Replica) {}, map[string]Roles{"p0": writer, "p1": reader}},
		"during a failover":      {func(db *holdfast.Database, _, _ *Replica) { db.Open = false }, map[string]Roles{"p0": neither, "p1": reader}},
		"it has been replaced":   {func(db *holdfast.Database, _, _ *Replica) { db.Replica = "r2" }, map[string]Roles{"p0": neither, "p1": reader}},
		"the primary is unready": {func(_ *holdfast.Database, p, _ *Replica) { p.Status.Ready = false }, map[string]Roles{"p1": reader}},
		"the standby stops":      {func(_ *holdfast.Database, _, s *Replica) { s.Replica.Desired = holdfast.Stop }, map[string]Roles{"p0": both}},
		"the standby is behind": {
			func(_ *holdfast.Database, _, s *Replica) { s.Status.Database.State = holdfast.MemberCatchingUp }, map[string]Roles{"p0": both, "p1": neither},
		},
	} {
		w, db := running(t, render.Deployment, 2), &holdfast.Database{Open: true, Replica: "r0"}
		w.Replicas[0].Status.Database = &holdfast.MemberStatus{State: holdfast.MemberPrimary}
		w.Replicas[1].Status.Database = &holdfast.MemberStatus{State: holdfast.MemberStandby}
		c.change(db, w.Replicas[0], w.Replicas[1])
		if got := RolesOf(db, w.Replicas); !maps.Equal(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
