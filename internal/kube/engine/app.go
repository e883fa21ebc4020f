package engine

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/mirror"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// app is the loop that reconciles one app. Only its goroutine uses the fields after changed.
type app struct {
	*leader
	name, namespace string
	changed         signal

	pods    *client.Cache[*mirror.Pod]
	objects map[string]*client.Cache[object] // by kind
	members members

	shared    []render.Object
	sharedKey string                     // what shared was rendered from
	rendered  map[renderKey]*rendered    // of the workloads that are starting a pod
	obstacles map[mirror.Workload]string // why a workload has no pod
	obstacle  string                     // the same for all of them
	recent    map[write]time.Time        // writes that the caches may not show yet
	warned    map[string]bool            // the UIDs of claims whose deletion was reported
	next      time.Time                  // when to reconcile although nothing has changed; zero for never
}

func newApp(l *leader, name string) *app {
	return &app{leader: l, name: name, namespace: render.Label(name), changed: newSignal(), recent: map[write]time.Time{}, warned: map[string]bool{}}
}

func (a *app) ref(kind, name string) client.Ref {
	return client.Ref{Kind: kind, Namespace: a.namespace, Name: name}
}

func (a *app) wakeAt(t time.Time) {
	if !t.IsZero() && (a.next.IsZero() || t.Before(a.next)) {
		a.next = t
	}
}

// pausePerPod spaces out the passes over a large app, which changes constantly while it starts. Each pass visits every pod.
const pausePerPod = 30 * time.Microsecond

// run reconciles the app until ctx is done, or the app and its objects are gone.
func (a *app) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	a.watch(ctx)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for logged := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-a.changed:
		case <-timer.C:
		}
		a.next = time.Time{}
		gone, err := a.reconcile(ctx)
		if gone && a.retire(a) {
			return
		}
		if err != nil {
			if a.wakeAt(time.Now().Add(retryAfter)); err.Error() != logged && ctx.Err() == nil && !errors.Is(err, client.ErrNotListed) {
				logged = err.Error()
				a.Log.Warn("reconcile an app", "app", a.name, "err", err)
			}
		}
		if timer.Stop(); !a.next.IsZero() {
			timer.Reset(time.Until(a.next))
		}
		_ = pause.For(ctx, time.Duration(a.pods.Len())*pausePerPod) // the loop checks ctx
	}
}

// reconcile writes the replicas' statuses, and then the app's objects. It reports whether there is nothing left of a removed app.
func (a *app) reconcile(ctx context.Context) (gone bool, _ error) {
	pods, listErr := a.pods.Items()
	if listErr != nil {
		pods = nil
	}
	snap, state, err := a.observe(ctx, pods)
	if err != nil {
		return false, err
	}
	a.members.follow(ctx, a, state.Replicas)
	objects, err := a.listObjects()
	was := maps.Clone(a.obstacles)
	obstacle := a.obstacle
	if err = cmp.Or(listErr, err); err == nil {
		err = a.write(ctx, snap, state, objects)
	} else if errors.Is(err, holdfast.ErrForbidden) {
		a.obstacle = "Holdfast has no rights in namespace " + a.namespace + ": run holdfast up as a Kubernetes user who can create its RoleBinding"
	}
	if obstacle != a.obstacle || !maps.Equal(was, a.obstacles) {
		a.changed.send()
	}
	_, deployed := snap.Apps.Get(a.name)
	if !deployed && (errors.Is(err, holdfast.ErrForbidden) || err == nil && !slices.ContainsFunc(slices.Collect(maps.Keys(objects)), isDisposable)) {
		return true, nil
	}
	return false, err
}

// batch limits the statuses in one transaction.
const batch = 64

// observe writes the statuses that pods imply. It returns the state in which they are all current.
func (a *app) observe(ctx context.Context, pods map[string]*mirror.Pod) (*store.Snapshot, mirror.State, error) {
	for {
		snap := a.State.Snapshot()
		state := a.stateOf(snap, pods)
		updates, next := mirror.Observe(state)
		if len(updates) == 0 {
			a.wakeAt(next)
			return snap, state, nil
		}
		for len(updates) > 0 {
			some := updates[:min(len(updates), batch)]
			a.saveLogs(ctx, some, pods)
			err := a.State.Update(ctx, func(now *store.Snapshot, tx *store.Tx) error {
				a.leadership.Fence(tx)
				for _, u := range some {
					put(now, tx, u)
				}
				return nil
			})
			if err != nil {
				return snap, state, err
			}
			updates = updates[len(some):]
		}
	}
}

// put writes u, unless its replica has changed since it was observed.
func put(snap *store.Snapshot, tx *store.Tx, u mirror.Update) {
	r, ok := snap.Replicas.Get(u.Status.ID)
	if !ok || r.Desired != u.Replica.Replica.Desired {
		return
	}
	tx.Depend(r)
	tx.Put(&u.Status)
	if u.IP.IsValid() {
		addressed := *r
		addressed.Addresses = map[string]netip.Addr{mirror.AddressKey: u.IP}
		tx.Put(&addressed)
	}
	for _, e := range u.Events {
		tx.Event(e)
	}
}

func (a *app) stateOf(snap *store.Snapshot, pods map[string]*mirror.Pod) mirror.State {
	nodes := *a.nodes.Load()
	state := mirror.State{Pods: pods, Node: func(name string) mirror.Node { return nodes[name] }, Now: time.Now().Round(0).UTC()}
	serving := map[string]bool{} // by service
	for id, record := range snap.Replicas.All(a.name + "-") {
		release, ok := snap.ReleaseOfReplica(record)
		if !ok || record.App != a.name {
			continue
		}
		r := &mirror.Replica{Instance: render.Instance{Replica: record, Release: release}, Member: a.members.report(id)}
		if st, ok := snap.Statuses.Get(id); ok {
			r.Status = *st
		}
		r.Workload.Kind, r.Workload.Name = r.Instance.Workload()
		r.Identity, r.Obstacle = r.Instance.Identity(), cmp.Or(a.obstacle, a.obstacles[r.Workload])
		r.Drained = r.Status.State == holdfast.Draining && snap.Drained(id)
		serving[record.Service] = serving[record.Service] || r.Status.Ready && record.Desired == holdfast.Run
		state.Replicas = append(state.Replicas, r)
	}
	for _, r := range state.Replicas {
		r.HasPeer = serving[r.Replica.Service]
	}
	return state
}
