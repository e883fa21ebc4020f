package mirror

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Replica is a replica, and what is known about it besides its pod.
type Replica struct {
	render.Instance
	Status   holdfast.Status // the last one; zero if there is none
	Workload Workload
	Identity string
	Drained  bool             // no gateway has a request in flight to it
	HasPeer  bool             // another replica of its service is ready
	Obstacle string           // why its pod cannot be created; "" if that is not known
	Member   *database.Report // from its database manager; nil if there is none yet
}

func (r *Replica) spec() *holdfast.Spec { return &r.Release.Spec }

func (r *Replica) wanted() bool { return r.Replica.Desired == holdfast.Run }

func (r *Replica) ended() bool { return r.Status.State.Ended() }

// Node is the condition of a Kubernetes node.
type Node struct{ Down, Cordoned bool }

// Troubled returns those of all nodes that are down or cordoned. If half of them seem down, the fault is more likely between them
// and the API server, and none is treated as down.
func Troubled(all map[string]Node) map[string]Node {
	down := 0
	for _, n := range all {
		if n.Down {
			down++
		}
	}
	troubled := map[string]Node{}
	for name, n := range all {
		if n.Down = n.Down && 2*down < len(all); n != (Node{}) {
			troubled[name] = n
		}
	}
	return troubled
}

// State is an app at one moment.
type State struct {
	Replicas []*Replica
	// Pods is keyed by name. It is nil while the pods cannot be listed. The pods are shared, and never modified.
	Pods map[string]*Pod
	Node func(name string) Node
	Now  time.Time
}

// podOf returns the pod in which r runs or ran, or nil.
func (s *State) podOf(r *Replica) *Pod {
	if pod, ok := s.Pods[r.Status.Pod.Name]; ok && pod.UID == r.Status.Pod.UID {
		return pod
	}
	return nil
}

// owners returns, by pod UID, the replica that is the container's current run.
func (s *State) owners() map[string]*Replica {
	owners := map[string]*Replica{}
	for _, r := range s.Replicas {
		if pod := s.podOf(r); pod != nil && pod.Restarts == r.Status.Pod.Restarts {
			owners[pod.UID] = r
		}
	}
	return owners
}

// podsByWorkload returns each workload's pods, those that are best to keep first. It omits the pods whose UIDs are in except.
func (s *State) podsByWorkload(except map[string]*Replica) map[Workload][]*Pod {
	rank := func(p *Pod) int { return slices.Index([]bool{p.Ready, !p.Started.IsZero(), p.Node != "", true}, true) }
	pods := map[Workload][]*Pod{}
	for _, p := range s.Pods {
		if except[p.UID] == nil {
			pods[p.Workload] = append(pods[p.Workload], p)
		}
	}
	for _, list := range pods {
		slices.SortFunc(list, func(a, b *Pod) int {
			return cmp.Or(rank(a)-rank(b), a.Created.Compare(b.Created), cmp.Compare(a.Name, b.Name))
		})
	}
	return pods
}

// Update is a replica's new status.
type Update struct {
	Replica *Replica
	Status  holdfast.Status
	Events  []holdfast.Event
	IP      netip.Addr // of its pod, if that is not yet the replica's address
}

// AddressKey is the key of a pod's address in holdfast.Replica.Addresses. A pod has one for all its networks.
const AddressKey = "pod"

const (
	// obstacleTimeout is how long an obstacle may last before it is reported. A new namespace is unusable for a moment.
	obstacleTimeout = 5 * time.Second
	// scheduleTimeout is the same for a pod that fits no node, and stuckTimeout allows the kubelet one more attempt at a pull.
	scheduleTimeout, stuckTimeout = 30 * time.Second, 15 * time.Second
	// soleReplicaDrain is half the time that gateways hold requests while no replica is ready.
	soleReplicaDrain = 5 * time.Second
)

// Observe returns the statuses that have changed, and when to observe again if nothing else does; the zero time for never.
func Observe(s State) (updates []Update, next time.Time) {
	free := s.podsByWorkload(s.owners())
	for _, r := range s.Replicas {
		if r.ended() || s.Pods == nil && r.Status.Pod.UID != "" {
			continue
		}
		o := observation{Update: Update{Replica: r, Status: r.Status}, state: &s, wake: &next}
		o.Status.ID, o.Status.Node = r.Replica.ID, r.Replica.Node
		pod := s.podOf(r)
		if r.Status.Pod.UID == "" && r.wanted() {
			pods := free[r.Workload]
			if i := slices.IndexFunc(pods, func(p *Pod) bool { return s.usable(p, r) }); i >= 0 {
				pod = pods[i]
				copy(pods[1:], pods[:i]) // closes the gap from the front, where it usually is
				free[r.Workload] = pods[1:]
				o.Status.Pod = holdfast.PodStatus{Name: pod.Name, UID: pod.UID, Restarts: pod.Restarts}
			}
		}
		if o.observe(pod); pod != nil && pod.IP != r.Replica.Addresses[AddressKey] && !o.Status.State.Ended() {
			o.IP = pod.IP
		}
		if o.IP.IsValid() || !sameStatus(&o.Status, &r.Status) {
			updates = append(updates, o.Update)
		}
	}
	return updates, next
}

// sameStatus reports whether a and b are equal once they are stored.
func sameStatus(a, b *holdfast.Status) bool {
	if *a == *b {
		return true
	}
	x, _ := json.Marshal(a) // it is plain data
	y, _ := json.Marshal(b)
	return bytes.Equal(x, y)
}

// usable reports whether r may run in p, which no replica has.
func (s *State) usable(p *Pod, r *Replica) bool {
	return p.Identity == r.Identity && (r.Workload.Kind == render.Job || !p.Deleting && !p.Marked && !p.Finished && !s.Node(p.Node).Down)
}

// observation derives one replica's status.
type observation struct {
	Update
	state *State
	wake  *time.Time
}

// elapsed reports whether d has passed since t, and otherwise asks to observe again then.
func (o *observation) elapsed(t time.Time, d time.Duration) bool {
	at := t.Add(d)
	if at.After(o.state.Now) && (o.wake.IsZero() || at.Before(*o.wake)) {
		*o.wake = at
	}
	return !at.After(o.state.Now)
}

func (o *observation) observe(pod *Pod) {
	r, st := o.Replica, &o.Status
	st.Pod.Blocked, st.Hook = false, false
	switch {
	case st.Pod.UID == "" && !r.wanted():
		o.end(holdfast.Stopped, r.Replica.StopReason)
		return
	case st.Pod.UID == "":
		o.enter(holdfast.Preparing, cmp.Or(r.Obstacle, "waiting for its pod"))
		if r.Obstacle != "" && o.elapsed(r.Replica.Created, obstacleTimeout) {
			o.block()
		}
		return
	case pod == nil:
		o.lose("its pod was deleted")
		return
	}
	node := o.state.Node(pod.Node)
	st.Pod.Node, st.Pod.Cordoned = pod.Node, node.Cordoned && r.spec().Database != nil
	switch {
	case pod.Restarts != st.Pod.Restarts:
		o.exit(pod, cmp.Or(pod.LastExit, &Exit{Lost: true}))
	case pod.Evicted != "":
		o.lose("its pod was evicted: " + pod.Evicted)
	case pod.Exit != nil:
		o.exit(pod, pod.Exit)
	case node.Down && r.spec().Kind != holdfast.Stateful:
		o.lose("node " + pod.Node + " is down")
	case pod.Deleting || !r.wanted():
		o.stop(pod)
	case pod.FailedInit != "":
		o.end(holdfast.Failed, pod.Waiting)
	case pod.Started.IsZero():
		o.prepare(pod)
	default:
		o.run(pod, node)
	}
	if node.Down && !st.State.Ended() { // nothing can fence it, so it keeps its slot
		st.Pod.Blocked = true
		st.Reason = fmt.Sprintf("node %[1]s is down and may still run it; once the node is off for good: kubectl delete node %[1]s", pod.Node)
	}
}

// block reports that an operator must act. The planner does not wait for the run of a job, so that fails instead.
func (o *observation) block() {
	if o.Replica.spec().Mode == holdfast.Job {
		o.end(holdfast.Failed, o.Status.Reason)
	} else {
		o.Status.Pod.Blocked = true
	}
}

func (o *observation) prepare(pod *Pod) {
	st := &o.Status
	if o.enter(holdfast.Preparing, cmp.Or(pod.Waiting, "its pod is starting")); o.Replica.Status.Hook != pod.Hook {
		st.Since = o.state.Now
	}
	switch st.Hook = pod.Hook; {
	case pod.Hook:
		st.Reason = "running a pre_start hook"
	case o.Replica.Obstacle != "" && o.elapsed(st.Since, obstacleTimeout): // such as a claim that is missing
		st.Reason = o.Replica.Obstacle
		o.block()
	case pod.Unschedulable && o.elapsed(st.Since, scheduleTimeout):
		o.block()
	case pod.Stuck && o.elapsed(st.Since, stuckTimeout):
		o.end(holdfast.Failed, pod.Waiting)
	}
}

func (o *observation) run(pod *Pod, node Node) {
	st, member := &o.Status, o.Replica.Member
	ready, reason := pod.Ready, "waiting for its health check"
	if o.Replica.spec().Database != nil {
		ready, reason = st.Ready, cmp.Or(st.Reason, "waiting for its database manager") // a new leader has no report yet
	}
	if member != nil {
		for _, e := range member.Events(*cmp.Or(st.Database, new(holdfast.MemberStatus))) {
			o.event(e.Type, e.Message)
		}
		st.Database, ready, reason = &member.Status, member.Ready, member.Reason()
	}
	st.Started = cmp.Or(st.Started, o.state.Now)
	switch ready = ready && !node.Down && pod.IP.IsValid(); {
	case ready:
		if o.enter(holdfast.Running, ""); !st.Ready {
			st.ReadyAt = cmp.Or(st.ReadyAt, o.state.Now)
			o.event(holdfast.ReplicaReady, "pod "+pod.Name+" is ready on node "+pod.Node)
		}
	case st.Ready:
		o.event(holdfast.ReplicaUnready, reason)
		fallthrough
	default:
		o.enter(holdfast.Starting, reason)
	}
	st.Ready = ready
}

// stop takes the replica through Draining to Stopping, in which its pod may end.
func (o *observation) stop(pod *Pod) {
	r, st := o.Replica, &o.Status
	reason := r.Replica.StopReason
	if r.wanted() {
		st.Pod.Evicted, reason = true, "its pod was evicted or deleted"
	}
	if st.Ready = false; st.State.Before(holdfast.Draining) {
		o.event(holdfast.ReplicaStopping, reason)
	}
	limit := time.Duration(render.DrainSeconds(r.spec())) * time.Second
	if grace := r.Replica.Grace; grace != nil {
		limit = min(limit, grace.Std())
	}
	if r.spec().Sessions == nil && !r.HasPeer {
		limit = min(limit, soleReplicaDrain)
	}
	if limit > 0 && !r.Replica.Kill && !pod.Started.IsZero() && st.State.Before(holdfast.Stopping) {
		if o.enter(holdfast.Draining, reason); !r.Drained && !o.elapsed(st.Since, limit) {
			return
		}
	}
	o.enter(holdfast.Stopping, reason)
}

// lose ends a replica whose container Kubernetes has removed or lost.
func (o *observation) lose(why string) {
	if !o.Replica.wanted() {
		o.end(holdfast.Stopped, o.Replica.Replica.StopReason)
		return
	}
	o.Status.Pod.Evicted, o.Status.Fault = true, holdfast.PlatformFault
	o.end(holdfast.Failed, why)
}

func (o *observation) exit(pod *Pod, e *Exit) {
	st := &o.Status
	if st.ExitCode, st.OOM = e.Code, e.OOM; e.Message == "" {
		st.Started = cmp.Or(st.Started, o.state.Now)
	}
	switch {
	case !o.Replica.wanted() || e.Lost:
		o.lose(e.reason())
	case pod.Deleting:
		o.lose("its pod was evicted or deleted")
	case e.Code == 0:
		o.end(holdfast.Stopped, e.reason())
	case st.Database != nil && st.Database.State == holdfast.MemberFailed:
		o.end(holdfast.Failed, st.Database.Detail)
	default:
		o.end(holdfast.Failed, e.reason())
	}
}

func (o *observation) end(state holdfast.State, reason string) {
	o.enter(state, reason)
	o.Status.Ready, o.Status.Hook, o.Status.Finished = false, false, o.state.Now
	if state == holdfast.Stopped {
		o.event(holdfast.ReplicaStopped, reason)
	} else {
		o.event(holdfast.ReplicaFailed, reason)
	}
}

// enter sets the reason, and moves the state forward.
func (o *observation) enter(state holdfast.State, reason string) {
	if o.Status.Reason = reason; o.Status.State.Before(state) {
		o.Status.State, o.Status.Since = state, o.state.Now
	}
}

func (o *observation) event(kind holdfast.EventType, message string) {
	r := o.Replica.Replica
	o.Events = append(o.Events, holdfast.Event{Type: kind, App: r.App, Service: r.Service, Release: r.Release, Replica: r.ID, Message: message})
}
