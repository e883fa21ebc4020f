package mirror

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// world is one workload, whose replicas and pods a test changes.
type world struct {
	State
	workload Workload
	have     Existing
	nodes    map[string]Node
}

// running returns a world in which replicas r0, r1 and so on are ready in pods p0, p1 on nodes n0, n1.
func running(t *testing.T, kind string, count int) *world {
	w := &world{workload: Workload{kind, "web"}, have: Existing{Identity: "1", Count: int32(count), Current: true}, nodes: map[string]Node{}}
	w.State = State{Pods: map[string]*Pod{}, Node: func(name string) Node { return w.nodes[name] }, Now: time.Unix(1e9, 0)}
	release := &holdfast.Release{Spec: holdfast.Spec{
		Kind: map[bool]holdfast.Kind{false: holdfast.Stateless, true: holdfast.Stateful}[kind == render.StatefulSet], Ports: []holdfast.Port{{Target: 80, Published: 8080, Protocol: "tcp"}},
		Process: holdfast.Process{StopGrace: holdfast.Duration(10 * time.Second)},
	}}
	for i := range count {
		name := fmt.Sprint("p", i)
		w.Pods[name] = &Pod{
			Name: name, UID: name, Workload: w.workload, Identity: "1", Node: fmt.Sprint("n", i), IP: netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}),
			Started: w.Now, Ready: true, Grace: 20,
		}
		w.add(release)
	}
	w.expect(t, strings.TrimSpace(strings.Repeat("running ", count)), "")
	return w
}

func (w *world) add(release *holdfast.Release) {
	record := &holdfast.Replica{ID: fmt.Sprint("r", len(w.Replicas)), Desired: holdfast.Run, Created: w.Now}
	w.Replicas = append(w.Replicas, &Replica{Instance: render.Instance{Replica: record, Release: release}, Workload: w.workload, Identity: "1", HasPeer: true})
}

func (w *world) change(name string, change func(*Pod)) { change(w.Pods[name]) }

// expect stores the updates, as the engine does, and checks the replicas' states and the writes to Kubernetes.
func (w *world) expect(t *testing.T, states, writes string) {
	t.Helper()
	for round := 0; ; round++ {
		updates, _ := Observe(w.State)
		if len(updates) == 0 {
			break
		} else if round == 3 {
			t.Fatalf("the statuses keep changing: %+v", updates[0].Status)
		}
		for _, u := range updates {
			if u.Replica.Status = u.Status; u.IP.IsValid() {
				u.Replica.Replica.Addresses = map[string]netip.Addr{AddressKey: u.IP}
			}
		}
	}
	var got, did []string
	for _, r := range w.Replicas {
		got = append(got, string(r.Status.State)+map[bool]string{true: "(evicted)"}[r.Status.Pod.Evicted]+map[bool]string{true: "(blocked)"}[r.Status.Pod.Blocked])
	}
	if w.Pods != nil {
		for _, step := range Scale(w.State, map[Workload]Existing{w.workload: w.have}) {
			for _, p := range step.Mark {
				did = append(did, "mark "+p.Name)
			}
			for _, d := range step.Delete {
				did = append(did, fmt.Sprint("delete ", d.Pod.Name, " in ", d.Grace))
			}
			if step.Scale {
				did = append(did, fmt.Sprint("scale to ", step.Count))
			}
			if step.Apply || step.Remove {
				did = append(did, map[bool]string{true: "apply", false: "remove"}[step.Apply])
			}
		}
	}
	if strings.Join(got, " ") != states || strings.Join(did, ", ") != writes {
		t.Fatalf("states %q and writes %q, want %q and %q", got, did, states, writes)
	}
}

func TestScalingDownDrainsAndThenRemovesThatPod(t *testing.T) {
	w := running(t, render.Deployment, 2)
	w.Replicas[0].Replica.Desired = holdfast.Stop
	w.expect(t, "draining running", "")
	w.Replicas[0].Drained = true
	w.expect(t, "stopping running", "mark p0")
	w.change("p0", func(p *Pod) { p.Marked = true })
	w.expect(t, "stopping running", "scale to 1")
	w.have.Count = 1
	delete(w.Pods, "p0")
	w.expect(t, "stopped running", "")
}

func TestADrainEndsAtTheGracePeriod(t *testing.T) {
	w := running(t, render.Deployment, 2)
	w.change("p1", func(p *Pod) { p.Deleting = true })
	w.expect(t, "running draining(evicted)", "")
	w.Now = w.Now.Add(10 * time.Second)
	w.expect(t, "running stopping(evicted)", "")
}

func TestARestartIsANewReplicaInTheSamePod(t *testing.T) {
	w := running(t, render.Deployment, 1)
	w.change("p0", func(p *Pod) { p.Restarts, p.LastExit = 1, &Exit{Code: 3} })
	w.expect(t, "failed", "")
	w.Replicas[0].Replica.Desired = holdfast.Stop
	w.add(w.Replicas[0].Release)
	w.expect(t, "failed running", "")
	if code := w.Replicas[0].Status.ExitCode; code != 3 {
		t.Errorf("exit code %d", code)
	}
}

func TestOnlyStatelessReplicasLeaveADeadNode(t *testing.T) {
	for kind, want := range map[string]string{render.Deployment: "failed(evicted)", render.StatefulSet: "running(blocked)"} {
		w := running(t, kind, 1)
		w.nodes["n0"] = Node{Down: true}
		if w.expect(t, want, ""); w.Replicas[0].Status.Ready {
			t.Errorf("a %s's replica is still ready", kind)
		}
	}
}

func TestAnUnreachableAPIServerEndsNoReplica(t *testing.T) {
	w := running(t, render.Deployment, 2)
	w.Pods = nil
	w.expect(t, "running running", "")
}

func TestAKilledStatefulPodIsNeverForceDeleted(t *testing.T) {
	w := running(t, render.StatefulSet, 1)
	w.Replicas[0].Replica.Desired, w.Replicas[0].Replica.Kill = holdfast.Stop, true
	w.change("p0", func(p *Pod) { p.Deleting = true })
	w.expect(t, "stopping", "delete p0 in 1, scale to 0")
}

func TestAStatefulPodWaitsForTheRestartedContainerOfAnotherRelease(t *testing.T) {
	w := running(t, render.StatefulSet, 1)
	w.workload.Name, w.have = "web-1-r2", Existing{Identity: "1"}
	w.change("p0", func(p *Pod) {
		p.Service, p.Workload.Name, p.Restarts, p.LastExit = "web", "web-1-r1", 1, &Exit{Code: 1}
	})
	w.Replicas[0].Replica.Desired = holdfast.Stop
	w.add(w.Replicas[0].Release)
	w.Replicas[1].Replica.Service = "web"
	w.expect(t, "stopped preparing", "")
	delete(w.Pods, "p0")
	w.expect(t, "stopped preparing", "scale to 1")
}

func TestAnObstacleBlocksOnlyIfItLasts(t *testing.T) {
	w := running(t, render.Deployment, 1)
	w.add(w.Replicas[0].Release)
	w.Replicas[1].Obstacle = "exceeded quota"
	w.expect(t, "running preparing", "scale to 2")
	w.have.Count, w.Now = 2, w.Now.Add(obstacleTimeout)
	w.expect(t, "running preparing(blocked)", "")
}

func TestNoNodeIsDownIfHalfSeemSo(t *testing.T) {
	if got := Troubled(map[string]Node{"a": {Down: true}, "b": {}, "c": {}}); !got["a"].Down {
		t.Errorf("one of three: %v", got)
	}
	if got := Troubled(map[string]Node{"a": {Down: true}, "b": {Down: true}, "c": {}}); len(got) > 0 {
		t.Errorf("two of three: %v", got)
	}
}
