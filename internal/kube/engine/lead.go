package engine

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/mirror"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// retryAfter is the delay after an error.
const retryAfter = 2 * time.Second

// signal wakes a loop. Signals that arrive while it is busy count as one.
type signal chan struct{}

func newSignal() signal { return make(signal, 1) }

func (s signal) send() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// leader is one term of Lead.
type leader struct {
	*Engine
	leadership *store.Leadership
	nodes      atomic.Pointer[map[string]mirror.Node]

	mu      sync.Mutex
	apps    map[string]*app
	running sync.WaitGroup
}

// Lead keeps the apps' objects in line with the state, and the state in line with their pods, until ctx is done.
func (e *Engine) Lead(ctx context.Context, leadership *store.Leadership) {
	l := &leader{Engine: e, leadership: leadership, apps: map[string]*app{}}
	defer l.running.Wait()
	l.nodes.Store(new(map[string]mirror.Node))
	l.running.Go(func() { l.followNodes(ctx) })
	l.running.Go(func() { l.followEntrypoints(ctx) })
	var last *store.Snapshot
	for snap := e.State.Snapshot(); ; {
		for name := range changedApps(last, snap) {
			l.wake(ctx, name)
		}
		var err error
		last = snap
		if snap, err = e.State.Wait(ctx, snap.Revision); err != nil {
			return
		}
	}
}

// changedApps returns the apps whose records differ between last, which may be nil, and snap.
func changedApps(last, snap *store.Snapshot) map[string]bool {
	apps := map[string]bool{}
	var changes []store.Change
	known := false
	if last != nil {
		changes, known = snap.Since(last)
	}
	for _, c := range changes {
		switch first, _, _ := strings.Cut(c.Key, "/"); c.Table {
		case store.Apps, store.Services, store.Releases, store.Databases:
			apps[first] = true
		case store.Replicas, store.Statuses, store.Drains:
			for _, in := range []*store.Snapshot{last, snap} {
				if r, ok := in.Replicas.Get(first); ok {
					apps[r.App] = true
				}
			}
		case store.NodeStatuses, store.VolumeBindings: // a dead gateway confirms no drain
			known = false
		}
	}
	if known {
		return apps
	}
	for name := range snap.Apps.All("") {
		apps[name] = true
	}
	for _, e := range snap.Events.All("") { // the previous leader may have left its objects
		if e.Type == holdfast.AppRemoved && last == nil {
			apps[e.App] = true
		}
	}
	return apps
}

// wake has an app reconciled, and starts its loop if necessary.
func (l *leader) wake(ctx context.Context, name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	a := l.apps[name]
	if a == nil {
		a = newApp(l, name)
		l.apps[name] = a
		l.running.Go(func() { a.run(ctx) })
	}
	a.changed.send()
}

// retire reports whether the loop of a removed app may end, which it may not if the app is back.
func (l *leader) retire(a *app) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(a.changed) > 0 {
		return false
	}
	delete(l.apps, a.name)
	return true
}

func summarizeNode(n *corev1.Node) mirror.Node {
	return mirror.Node{Cordoned: n.Spec.Unschedulable, Down: slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionUnknown // a kubelet that still reports is not down
	})}
}

// followNodes keeps l.nodes at those Kubernetes nodes that are down or cordoned.
func (l *leader) followNodes(ctx context.Context) {
	changed := newSignal()
	cache := client.Watch(ctx, l.Client, client.Ref{Kind: "Node"}, "", summarizeNode, changed.send)
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
		nodes, err := cache.Items()
		if err != nil {
			l.Log.Warn("list Kubernetes nodes", "err", err)
		}
		if nodes = mirror.Troubled(nodes); maps.Equal(nodes, *l.nodes.Swap(&nodes)) {
			continue
		}
		l.mu.Lock()
		for _, a := range l.apps {
			a.changed.send()
		}
		l.mu.Unlock()
	}
}

// followEntrypoints keeps the apps' ports on the load balancer, and dead members out of it.
func (l *leader) followEntrypoints(ctx context.Context) {
	const pace = 100 * time.Millisecond
	var ports string
	serving := map[string]bool{}
	for ctx.Err() == nil {
		snap := l.State.Snapshot()
		err := errors.Join(l.labelMembers(ctx, snap, serving), l.publishPorts(ctx, snap, &ports))
		if err != nil && ctx.Err() == nil {
			l.Log.Warn("update the load balancer", "err", err)
			_ = pause.For(ctx, retryAfter) // the loop checks ctx
		} else if pause.For(ctx, pace) == nil {
			_, _ = l.State.Wait(ctx, snap.Revision)
		}
	}
}

// labelMembers sets render.ServingLabel. known holds its values by pod.
func (l *leader) labelMembers(ctx context.Context, snap *store.Snapshot, known map[string]bool) error {
	for id, n := range snap.Nodes.All("") {
		alive := !snap.NodeStatus(id).Dead()
		if was, ok := known[n.Name]; ok && was == alive || snap.Removed(id) {
			continue
		}
		ref, value := client.Ref{Kind: "Pod", Namespace: l.Settings.Namespace, Name: n.Name}, strconv.FormatBool(alive)
		pod, err := client.Get[client.Metadata](ctx, l.Client, ref)
		if err == nil && pod.Labels[render.ServingLabel] != value {
			err = l.Client.Patch(ctx, ref, metadata("labels", client.Fields{render.ServingLabel: value}))
		}
		if err != nil && !errors.Is(err, holdfast.ErrNotFound) {
			return err
		}
		known[n.Name] = alive
	}
	return nil
}

// metadata returns a patch of an object's labels or annotations.
func metadata(key string, values client.Fields) client.Fields {
	return client.Fields{"metadata": client.Fields{key: values}}
}

// publishPorts applies the ports of the releases that may serve, unless applied is their digest.
func (l *leader) publishPorts(ctx context.Context, snap *store.Snapshot, applied *string) error {
	var ports []holdfast.Port
	for _, svc := range snap.Services.All("") {
		for _, number := range []int{svc.Release, svc.Stable} {
			if r, ok := snap.Releases.Get(store.ReleaseKey(svc.App, svc.Name, number)); ok {
				ports = append(ports, r.Spec.Ports...)
			}
		}
	}
	service := l.Settings.PublishedPorts(ports)
	digest := client.Digest(service)
	if digest == *applied {
		return nil
	}
	old, err := client.Get[client.Metadata](ctx, l.Client, client.RefOf(service))
	if err == nil && old.Annotations[client.DigestAnnotation] != digest {
		err = l.Client.Apply(ctx, render.Name, service)
	}
	if err == nil {
		*applied = digest
	}
	return err
}

// Address returns the host at which clients reach the gateways, and whether the load balancer has provided it. Until then it is
// the cluster IP, or "" if that is unknown too.
func (e *Engine) Address(ctx context.Context) (host string, public bool) {
	service, err := client.Get[corev1.Service](ctx, e.Client, client.Ref{Kind: "Service", Namespace: e.Settings.Namespace, Name: render.Name})
	if err != nil {
		return "", false
	}
	for _, at := range service.Status.LoadBalancer.Ingress {
		return cmp.Or(at.Hostname, at.IP), true
	}
	return service.Spec.ClusterIP, false
}

// AwaitDrained returns once no gateway uses the pod with the given UID, which is being deleted.
func (e *Engine) AwaitDrained(ctx context.Context, uid string) error {
	snap, id := e.State.Snapshot(), ""
	for key, st := range snap.Statuses.All("") {
		if st.Pod.UID == uid && !st.State.Ended() {
			id = key
		}
	}
	for {
		if st, ok := snap.Statuses.Get(id); !ok || !st.State.Before(holdfast.Stopping) {
			return nil
		}
		var err error
		if snap, err = e.State.Wait(ctx, snap.Revision); err != nil {
			return err
		}
	}
}
