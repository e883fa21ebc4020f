package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/mirror"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const claimKind = "PersistentVolumeClaim"

// object is what the engine needs of any object but a pod.
type object struct {
	uid      string
	digest   string
	deleting bool
	headless bool // for a Service
	// For a workload.
	generation int64
	identity   string
	count      int32
	uses       []string
	// For a claim.
	volume, node string
}

// anyObject decodes the fields that object needs from all kinds.
type anyObject struct {
	metav1.ObjectMeta `json:"metadata"`
	Spec              struct {
		ClusterIP string                 `json:"clusterIP"`
		Replicas  *int32                 `json:"replicas"`
		Template  corev1.PodTemplateSpec `json:"template"`
	} `json:"spec"`
}

func summarize(o *anyObject) object {
	return object{
		uid: string(o.UID), digest: o.Annotations[client.DigestAnnotation], deleting: o.DeletionTimestamp != nil, headless: o.Spec.ClusterIP == corev1.ClusterIPNone,
		generation: o.Generation, identity: o.Annotations[render.IdentityAnnotation], count: *cmp.Or(o.Spec.Replicas, new(int32(1))), uses: mirror.Uses(&o.Spec.Template.Spec),
		volume: o.Annotations[render.VolumeAnnotation], node: o.Annotations[render.NodeAnnotation],
	}
}

func (a *app) watch(ctx context.Context) {
	selector := a.Settings.Selector() + "," + render.AppSelector(a.name)
	a.pods, a.objects = client.Watch(ctx, a.Client, a.ref("Pod", ""), selector, mirror.Summarize, a.changed.send), map[string]*client.Cache[object]{}
	for _, kind := range render.AppKinds {
		a.objects[kind] = client.Watch(ctx, a.Client, a.ref(kind, ""), selector, summarize, a.changed.send)
	}
}

func (a *app) listObjects() (map[client.Ref]object, error) {
	all := map[client.Ref]object{}
	for kind, cache := range a.objects {
		items, err := cache.Items()
		if err != nil {
			return nil, err
		}
		for name, o := range items {
			all[a.ref(kind, name)] = o
		}
	}
	return all, nil
}

// isDisposable reports whether an object is deleted with its app. Claims are deleted only by Volumes.Remove.
func isDisposable(r client.Ref) bool { return r.Kind != claimKind }

func isWorkload(r client.Ref) bool {
	return r.Kind == render.Deployment || r.Kind == render.StatefulSet || r.Kind == render.Job
}

// write identifies a request that changes an object.
type write struct {
	client.Ref
	what string
}

// cacheLag is how long the caches may take to show a write.
const cacheLag = time.Second

// once calls do, unless the same write succeeded within cacheLag.
func (a *app) once(r client.Ref, what string, do func() error) error {
	if at, ok := a.recent[write{r, what}]; ok && time.Since(at) < cacheLag {
		a.wakeAt(at.Add(cacheLag))
		return nil
	}
	err := do()
	if err == nil {
		a.recent[write{r, what}] = time.Now()
	}
	return err
}

// write changes the app's objects. An error about one workload becomes its obstacle, and does not hold up the others.
func (a *app) write(ctx context.Context, snap *store.Snapshot, state mirror.State, objects map[client.Ref]object) error {
	maps.DeleteFunc(a.recent, func(_ write, at time.Time) bool { return time.Since(at) >= cacheLag })
	errs := []error{a.setRoles(ctx, snap, state), a.recordClaims(ctx, objects), a.warnOfDeletedClaims(ctx, snap, objects)}
	a.obstacle = ""
	shared := a.applyShared(ctx, snap, objects)
	if shared != nil { // no pod starts without its network policy
		a.obstacle, errs = shared.Error(), append(errs, shared)
	}
	former := a.rendered
	a.rendered, a.obstacles = map[renderKey]*rendered{}, map[mirror.Workload]string{}
	for _, step := range mirror.Scale(state, a.workloads(snap, objects)) {
		err := shared
		if step.Starting != nil && err == nil {
			if err = a.start(ctx, snap, step, objects, former); err != nil {
				a.obstacles[step.Workload] = err.Error()
			}
		}
		errs = append(errs, err, a.shrink(ctx, step, objects))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return a.prune(ctx, state, objects)
}

func (a *app) workloads(snap *store.Snapshot, objects map[client.Ref]object) map[mirror.Workload]mirror.Existing {
	current := map[mirror.Workload]bool{}
	for _, svc := range snap.Services.All(a.name + "/") {
		if release, ok := snap.ReleaseOf(svc); ok && !svc.Removing && render.WorkloadKind(&release.Spec) == render.Deployment {
			kind, name := render.Instance{Replica: &holdfast.Replica{Service: svc.Name, Release: svc.Release}, Release: release}.Workload()
			current[mirror.Workload{Kind: kind, Name: name}] = true
		}
	}
	existing := map[mirror.Workload]mirror.Existing{}
	for r, o := range objects {
		if w := (mirror.Workload{Kind: r.Kind, Name: r.Name}); isWorkload(r) && !o.deleting {
			existing[w] = mirror.Existing{Identity: o.identity, Count: o.count, Current: current[w]}
		}
	}
	return existing
}

// applyShared applies the objects that belong to no replica.
func (a *app) applyShared(ctx context.Context, snap *store.Snapshot, objects map[client.Ref]object) error {
	record, deployed := snap.Apps.Get(a.name)
	if !deployed {
		a.shared, a.sharedKey = nil, ""
		return nil
	}
	if key := sharedKey(snap, record); key != a.sharedKey {
		shared, err := a.sharedObjects(ctx, snap, record)
		if err != nil {
			return err
		}
		a.shared, a.sharedKey = shared, key
	}
	for _, o := range a.shared {
		r, digest := client.RefOf(o), client.Digest(o)
		old, exists := objects[r]
		if old.digest == digest {
			continue
		}
		err := a.once(r, digest, func() error {
			if service, ok := o.(*corev1.Service); ok && exists && old.headless != (service.Spec.ClusterIP == corev1.ClusterIPNone) { // that cannot be changed
				if err := a.Client.Delete(ctx, r, old.uid, nil); err != nil {
					return err
				}
			}
			return a.Client.Apply(ctx, render.Name, o)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// sharedKey changes whenever an app's shared objects may.
func sharedKey(snap *store.Snapshot, app *holdfast.App) string {
	key := fmt.Sprint(app.Updated.UnixNano())
	for _, svc := range snap.Services.All(app.Name + "/") {
		key += fmt.Sprint(" ", svc.Name, "/", svc.Release)
		if release, ok := snap.ReleaseOf(svc); ok && render.WorkloadKind(&release.Spec) != render.Deployment {
			key += fmt.Sprint("/", svc.DesiredReplicas(&release.Spec))
		}
		if db := snap.DatabaseOf(app.Name, svc.Name); db != nil {
			key += fmt.Sprint(":", db.Port)
		}
	}
	return key
}

type renderKey struct {
	mirror.Workload
	identity string
}

// rendered is a workload that is starting a pod.
type rendered struct {
	workload render.Object
	needs    []render.Object
	checked  time.Time // when it was first needed, or refusal was last updated
	refusal  error     // why the API server would not admit its pod
}

// podWithin is how long a workload may take to create a pod before the engine asks why.
const podWithin = 2 * time.Second

// start creates what the pod of step.Starting needs.
func (a *app) start(ctx context.Context, snap *store.Snapshot, step mirror.Step, objects map[client.Ref]object, former map[renderKey]*rendered) (err error) {
	key := renderKey{step.Workload, step.Starting.Identity}
	w := former[key]
	if w == nil {
		if w, err = a.render(ctx, snap, step.Starting.Instance); err != nil {
			return err
		}
	}
	a.rendered[key] = w
	for _, o := range w.needs { // their names determine their content
		r := client.RefOf(o)
		switch old, exists := objects[r]; {
		case old.deleting:
			err = holdfast.Errorf(holdfast.ErrUnavailable, "%s is still being deleted", r)
		case exists:
		case r.Kind == claimKind:
			err = a.once(r, "create", func() error { return a.createClaim(ctx, o.(*corev1.PersistentVolumeClaim)) })
		default:
			err = a.once(r, "create", func() error { return a.Client.Apply(ctx, render.Name, o) })
		}
		if err != nil {
			return err
		}
	}
	template := setCount(w.workload, step.Count)
	if step.Apply {
		w.checked = time.Now()
		a.wakeAt(w.checked.Add(podWithin))
		return a.once(client.RefOf(w.workload), key.identity, func() error { return a.Client.Apply(ctx, render.Name, w.workload) })
	}
	if step.Starting.Status.Pod.UID != "" {
		return nil
	}
	if time.Since(w.checked) >= podWithin { // a quota or an admission policy refuses pods, not their workload
		w.checked, w.refusal = time.Now(), a.Client.Admits(ctx, a.namespace, *template)
	}
	a.wakeAt(w.checked.Add(podWithin))
	return w.refusal
}

// setCount sets the number of a workload's pods, and returns their template.
func setCount(workload render.Object, count int32) *corev1.PodTemplateSpec {
	switch w := workload.(type) {
	case *appsv1.Deployment:
		w.Spec.Replicas = &count
		return &w.Spec.Template
	case *appsv1.StatefulSet:
		w.Spec.Replicas = &count
		return &w.Spec.Template
	}
	return &workload.(*batchv1.Job).Spec.Template
}

func (a *app) render(ctx context.Context, snap *store.Snapshot, i render.Instance) (*rendered, error) {
	record, ok := snap.Apps.Get(a.name)
	if !ok {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "app %s was removed", a.name)
	}
	in, err := a.input(ctx, snap, record, i.Release)
	if err != nil {
		return nil, err
	}
	r, spec := i.Replica, &i.Release.Spec
	if i.Secrets, err = ownership.Env(r, spec, snap.KeyspaceOf(r, spec), a.Settings.Internal); err != nil {
		return nil, err
	}
	if spec.Database != nil {
		db := snap.DatabaseOf(a.name, r.Service)
		if db == nil {
			return nil, holdfast.Errorf(holdfast.ErrUnavailable, "service %s has no database yet", r.Service)
		}
		i.Manager = new(database.ConfigFor(db, spec, r.Node, render.Command(spec, in.Images[spec.Image])))
	}
	w := &rendered{checked: time.Now()}
	w.workload, w.needs, err = render.Workload(in, i)
	return w, err
}

// shrink carries out the rest of a step.
func (a *app) shrink(ctx context.Context, step mirror.Step, objects map[client.Ref]object) error {
	var errs []error
	for _, p := range step.Mark {
		r := a.ref("Pod", p.Name)
		errs = append(errs, a.once(r, "mark "+p.UID, func() error {
			return a.Client.Patch(ctx, r, metadata("annotations", client.Fields{corev1.PodDeletionCost: "-1"}))
		}))
	}
	for _, d := range step.Delete {
		r := a.ref("Pod", d.Pod.Name)
		errs = append(errs, a.once(r, fmt.Sprint("delete ", d.Pod.UID, d.Grace), func() error { return a.Client.Delete(ctx, r, d.Pod.UID, &d.Grace) }))
	}
	r := a.ref(step.Workload.Kind, step.Workload.Name)
	switch old := objects[r]; {
	case step.Remove:
		errs = append(errs, a.delete(ctx, r, old))
	case step.Scale:
		errs = append(errs, a.once(r, fmt.Sprint("scale ", old.generation, " to ", step.Count), func() error {
			return a.Client.Patch(ctx, r, client.Fields{"spec": client.Fields{"replicas": step.Count}})
		}))
	}
	return errors.Join(errs...)
}

func (a *app) delete(ctx context.Context, r client.Ref, o object) error {
	return a.once(r, "delete "+o.uid, func() error { return a.Client.Delete(ctx, r, o.uid, nil) })
}

// prune deletes the objects that nothing uses, except workloads and claims.
func (a *app) prune(ctx context.Context, state mirror.State, objects map[client.Ref]object) error {
	used := map[string]bool{}
	for _, pod := range state.Pods {
		for _, name := range pod.Uses {
			used[name] = true
		}
	}
	for _, o := range objects {
		for _, name := range o.uses {
			used[name] = true
		}
	}
	wanted := slices.Clone(a.shared)
	for _, w := range a.rendered {
		wanted = append(wanted, w.needs...)
	}
	for _, o := range wanted {
		used[client.RefOf(o).Kind+"/"+o.GetName()] = true
	}
	var errs []error
	for r, o := range objects {
		if isDisposable(r) && !isWorkload(r) && !o.deleting && !used[r.Kind+"/"+r.Name] {
			errs = append(errs, a.delete(ctx, r, o))
		}
	}
	return errors.Join(errs...)
}
