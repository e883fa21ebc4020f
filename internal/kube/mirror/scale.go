package mirror

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Existing is a workload as Kubernetes has it.
type Existing struct {
	Identity string
	Count    int32 // 1 for a Job
	// Current marks the Deployment of a service's desired release, which stays while it has no pods.
	Current bool
}

// Step is what to do with one workload, in the order of the fields.
type Step struct {
	Workload Workload
	// Starting is a replica whose container has yet to start, or nil. The objects that its pod needs must exist.
	Starting *Replica
	Apply    bool   // apply the workload of Starting, with Count
	Mark     []*Pod // make these the first that their ReplicaSet removes
	Delete   []Deletion
	Scale    bool // set the workload's count to Count
	Count    int32
	Remove   bool // delete the workload
}

// Deletion deletes a pod, or shortens its grace period, in seconds.
type Deletion struct {
	Pod   *Pod
	Grace int64
}

// Scale returns the steps for the workloads that need any, sorted by workload. s must have Pods, and Observe must have no
// updates for it.
func Scale(s State, existing map[Workload]Existing) (steps []Step) {
	replicas := map[Workload][]*Replica{}
	for w := range existing {
		replicas[w] = nil
	}
	for _, r := range s.Replicas {
		replicas[r.Workload] = append(replicas[r.Workload], r)
	}
	pods, owners := s.podsByWorkload(nil), s.owners()
	for _, w := range slices.SortedFunc(maps.Keys(replicas), func(a, b Workload) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name))
	}) {
		g := group{state: &s, Step: Step{Workload: w}, replicas: replicas[w], pods: pods[w], owners: owners}
		g.have, g.exists = existing[w]
		if g.plan(); g.Starting != nil || g.Scale || g.Remove || len(g.Mark)+len(g.Delete) > 0 {
			steps = append(steps, g.Step)
		}
	}
	return steps
}

// group plans one workload.
type group struct {
	Step
	state    *State
	replicas []*Replica
	pods     []*Pod
	owners   map[string]*Replica
	have     Existing
	exists   bool

	// The identities of the wanted replicas, and of those among them that have no pod.
	wanted, waiting map[string]bool
}

func (g *group) plan() {
	live := false
	g.wanted, g.waiting = map[string]bool{}, map[string]bool{}
	for _, r := range g.replicas {
		if r.wanted() {
			g.wanted[r.Identity], g.waiting[r.Identity] = true, g.waiting[r.Identity] || r.Status.Pod.UID == ""
		}
		if live = live || !r.ended(); g.awaitsPredecessor(r) {
			continue
		}
		if g.needsPod(r) {
			g.Count++
		}
		if r.wanted() && r.Status.State.Before(holdfast.Starting) {
			g.Starting = r
		}
	}
	if g.Workload.Kind != render.Deployment {
		g.Count = min(g.Count, 1)
	}
	// A workload's template is otherwise never changed, so that Kubernetes has no reason to replace pods.
	g.Apply = g.Starting != nil && (!g.exists || g.have.Identity != g.Starting.Identity)
	if g.Workload.Kind == render.Job {
		g.Apply = g.Apply && g.Starting.Status.Pod.UID == "" // a Job that was deleted must not run again
	}
	switch {
	case g.Apply || !g.exists:
	case !live && g.Count == 0 && !g.have.Current && !g.keepsLog():
		g.Remove = true
	default:
		g.shrink()
	}
}

// awaitsPredecessor reports whether r must not get a pod yet, because one of another release may still run in its slot. The
// planner waits for replicas, but the kubelet restarts the container of one that has ended.
func (g *group) awaitsPredecessor(r *Replica) bool {
	stateful := r.spec().Kind == holdfast.Stateful
	if !r.wanted() || r.Status.Pod.UID != "" || !stateful && r.spec().Update.Order != "stop-first" {
		return false
	}
	service, slot := render.ContainerName(r.Replica.Service), g.Workload.Name[:strings.LastIndexByte(g.Workload.Name, '-')+1]
	for _, p := range g.state.Pods {
		if owner := g.owners[p.UID]; p.Service != service || p.Workload == g.Workload || p.Finished || owner != nil && !owner.ended() {
			continue
		}
		sameSlot := p.Workload.Kind == render.Deployment || g.Workload.Kind == render.Deployment || strings.HasPrefix(p.Workload.Name, slot)
		if sameSlot && (stateful || !g.state.Node(p.Node).Down) {
			return true
		}
	}
	return false
}

// needsPod reports whether r counts towards its workload's size. One that has ended by itself counts until the planner, which
// replaces it in the same transaction, has seen that.
func (g *group) needsPod(r *Replica) bool {
	if r.wanted() {
		return g.Workload.Kind != render.Job || !r.ended()
	}
	pod := g.state.podOf(r)
	return pod != nil && !pod.Deleting && r.Status.State.Before(holdfast.Stopping)
}

// keepsLog reports whether the workload is a finished Job whose replica is still on record.
func (g *group) keepsLog() bool {
	return g.Workload.Kind == render.Job && len(g.replicas) > 0 && slices.ContainsFunc(g.pods, func(p *Pod) bool { return p.Finished })
}

// shrink sets the workload's count, and removes the pods that no replica will use.
func (g *group) shrink() {
	var active, spent, unowned []*Pod
	for _, p := range g.pods {
		switch owner := g.owners[p.UID]; {
		case p.Deleting:
			if owner != nil && !owner.ended() && (owner.Replica.Kill || owner.Replica.Grace != nil) && g.grace(p) < p.Grace {
				g.Delete = append(g.Delete, Deletion{p, g.grace(p)})
			}
			continue
		case p.Finished:
			if g.Workload.Kind == render.Deployment { // its ReplicaSet has replaced it, but leaves it
				g.Delete = append(g.Delete, Deletion{p, p.Grace})
			}
			continue
		case g.spent(p):
			spent = append(spent, p)
		case owner == nil || owner.ended():
			unowned = append(unowned, p)
		}
		active = append(active, p)
	}
	g.Scale = g.have.Count != g.Count && g.Workload.Kind != render.Job
	if g.Workload.Kind == render.Deployment {
		// Deleting a pod would make its ReplicaSet start another, so the ReplicaSet is told which ones to remove.
		if surplus := len(active) - int(g.Count); g.have.Count > g.Count && surplus > 0 {
			unowned = unowned[max(len(unowned)-max(surplus-len(spent), 0), 0):]
			g.Mark = slices.DeleteFunc(slices.Concat(spent, unowned), func(p *Pod) bool { return p.Marked })
			g.Scale = len(g.Mark) == 0
		}
		if g.have.Count != g.Count || len(active) > int(g.Count) {
			return
		}
	}
	for _, p := range spent {
		g.Delete = append(g.Delete, Deletion{p, g.grace(p)})
	}
}

// spent reports whether no replica will run in p any more.
func (g *group) spent(p *Pod) bool {
	owner := g.owners[p.UID]
	switch {
	case owner == nil:
		return p.Marked || g.state.Node(p.Node).Down || !g.wanted[p.Identity]
	case g.Workload.Kind == render.Job && p.Exit != nil: // it is about to be Finished
		return false
	case owner.wanted() && g.Workload.Kind != render.Job: // the planner has yet to decide
		return false
	case owner.ended() && p.Exit != nil && p.Restarts == 0 && g.waiting[p.Identity] && !p.Marked: // the kubelet's first restart is immediate
		return false
	}
	return !owner.Status.State.Before(holdfast.Stopping)
}

// grace returns how long a pod that has been drained gets to stop. It is never 0, which would let a successor start at once.
func (g *group) grace(p *Pod) int64 {
	switch owner := g.owners[p.UID]; {
	case owner == nil:
		return max(p.Grace, 1)
	case owner.Replica.Kill:
		return 1
	case owner.Replica.Grace != nil:
		return max(int64(math.Ceil(owner.Replica.Grace.Std().Seconds())), 1)
	default:
		return max(p.Grace-render.DrainSeconds(owner.spec()), 1)
	}
}

// RolesOf returns the roles that the pods of a database's members should have, by pod name. replicas are the service's.
func RolesOf(db *holdfast.Database, replicas []*Replica) map[string]Roles {
	standby := func(r *Replica) bool {
		return r.wanted() && r.Status.Ready && r.Status.Database != nil && r.Status.Database.State == holdfast.MemberStandby
	}
	roles := map[string]Roles{}
	for _, r := range replicas {
		if ready := r.wanted() && r.Status.Ready; ready {
			primary := db.Serves(r.Replica.ID)
			roles[r.Status.Pod.Name] = Roles{Primary: primary, Reader: standby(r) || primary && !slices.ContainsFunc(replicas, standby), Ready: true}
		}
	}
	return roles
}
