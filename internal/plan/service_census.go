package plan

import (
	"time"

	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// DesiredReplicas returns the replica count of a service of any mode. It is 0 for a job, and the spare servers for a fleet.
func DesiredReplicas(s *store.Snapshot, svc *holdfast.Service, spec *holdfast.Spec) int {
	switch {
	case svc.Removing || svc.Stopped || spec.Mode == holdfast.Job:
		return 0
	case spec.Database != nil:
		return DatabaseReplicas(s, svc, spec)
	case spec.Mode == holdfast.Global:
		eligible := 0
		for id, n := range s.Nodes.All("") {
			if c := (place.Node{Node: n, Status: s.NodeStatus(id), Only: s.Nodes.Len() == 1}); c.Eligible(spec) {
				eligible++
			}
		}
		return eligible
	}
	return svc.DesiredReplicas(spec)
}

// ServiceCount counts the replicas of a service that should run.
type ServiceCount struct {
	*holdfast.Service
	Spec     *holdfast.Spec // of the desired release
	Desired  int            // without those that have finished and will not be restarted
	Ready    int            // without those on dead nodes
	Restarts int
	Starting time.Time // when the newest replica that has not been ready yet was created; zero if there is none
}

// Census counts the replicas of all services, in the order of their keys.
func Census(snap *store.Snapshot) []*ServiceCount {
	var all []*ServiceCount
	byName := map[[2]string]*ServiceCount{}
	for _, svc := range snap.Services.All("") {
		if rel, ok := snap.ReleaseOf(svc); ok {
			c := &ServiceCount{Service: svc, Spec: &rel.Spec, Desired: DesiredReplicas(snap, svc, &rel.Spec)}
			all, byName[[2]string{svc.App, svc.Name}] = append(all, c), c
		}
	}
	type slotOf struct {
		service *ServiceCount
		number  int
	}
	restarts := map[slotOf]int{}
	alive := map[string]bool{}
	for id := range snap.Hosts() {
		alive[id] = !snap.NodeStatus(id).Dead()
	}
	for id, r := range snap.Replicas.All("") {
		c := byName[[2]string{r.App, r.Service}]
		if c == nil {
			continue
		}
		if at := (slotOf{c, r.Slot}); r.Release == c.Release && r.Restarts > restarts[at] { // during a backoff, only ended replicas have the count
			c.Restarts += r.Restarts - restarts[at]
			restarts[at] = r.Restarts
		}
		if r.Desired != holdfast.Run {
			continue
		}
		switch st, reported := snap.Statuses.Get(id); {
		case reported && st.State == holdfast.Stopped && r.Release == c.Release && c.Spec.Restart.Condition != "any":
			c.Desired = max(c.Desired-1, 0)
		case !alive[r.Node]:
		case reported && st.Ready:
			c.Ready++
		case (!reported || st.State.Before(holdfast.Running)) && r.Created.After(c.Starting):
			c.Starting = r.Created
		}
	}
	return all
}
