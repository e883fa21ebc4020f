package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// checkVolumes returns ErrConflict if a volume of d belongs to another app, would get the claim of another volume, or would
// need its claim in another class.
func (e *Engine) checkVolumes(ctx context.Context, d *holdfast.Deployment) error {
	claims, err := e.claimsOf(ctx, d.Name)
	if err != nil && !errors.Is(err, holdfast.ErrForbidden) { // an app that is only planned has no namespace
		return err
	}
	snap := e.State.Snapshot()
	old, deployed := snap.Apps.Get(d.Name)
	for key, v := range d.Volumes {
		converts := v.Replication != nil && (!deployed || old.Volumes[key].Replication == nil)
		owner, owned := snap.Owners.Get(v.Name)
		if _, bound := snap.VolumeBindings.Get(v.Name); owned && bound && owner.App != d.Name {
			return holdfast.Errorf(holdfast.ErrConflict, "volume %s belongs to app %s, and namespaces cannot share a claim: give it another name", v.Name, owner.App)
		}
		for _, c := range claims {
			name, _, _ := strings.Cut(c.Name, ".")
			if other := c.Annotations[render.VolumeAnnotation]; name == render.ClaimName(d.Name, v.Name) && other != v.Name {
				return holdfast.Errorf(holdfast.ErrConflict, "volume %s would use %s, which holds volume %s: give it another name", v.Name, client.RefOf(c), other)
			}
			if class := e.Settings.Options.ReplicatedClass; converts && class != "" && c.Annotations[render.VolumeAnnotation] == v.Name && *cmp.Or(c.Spec.StorageClassName, new(string)) != class {
				return holdfast.Errorf(holdfast.ErrConflict, "volume %s cannot get replicas, because %s cannot change to StorageClass %s: copy its data to a new volume", v.Name, client.RefOf(c), class)
			}
		}
	}
	return nil
}

func (e *Engine) claimsOf(ctx context.Context, app string) ([]*corev1.PersistentVolumeClaim, error) {
	return client.List[corev1.PersistentVolumeClaim](ctx, e.Client, client.Ref{Kind: claimKind, Namespace: render.Label(app)}, e.Settings.Selector())
}

// createClaim creates a volume's claim. One that has existed before is reported as missing instead, because its service would
// start without its data.
func (a *app) createClaim(ctx context.Context, claim *corev1.PersistentVolumeClaim) error {
	r, volume, node := client.RefOf(claim), claim.Annotations[render.VolumeAnnotation], claim.Annotations[render.NodeAnnotation]
	switch old, err := client.Get[client.Metadata](ctx, a.Client, r); {
	case err == nil && old.Labels[render.OwnerLabel] == a.Settings.Namespace:
		return nil
	case err == nil:
		return holdfast.Errorf(holdfast.ErrConflict, "%s exists, and Holdfast did not create it: to use it, mark the volume as external", r)
	case !errors.Is(err, holdfast.ErrNotFound):
		return err
	}
	var missing error
	err := a.State.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		missing = nil
		if h := snap.BindingOn(volume, node); h.Node == node && h.ID != "" {
			missing = holdfast.Errorf(holdfast.ErrNotFound, "volume %s is missing: restore %s, or start empty with holdfast volume recover %s --empty --on %s", volume, r, volume, node)
			if db := snap.DatabaseIn(volume); db != nil && len(db.Members) > 1 {
				missing = holdfast.Errorf(holdfast.ErrNotFound, "%s is missing: once another member is the primary, copy it with holdfast db rebuild %s --node %s", r, db.Service, node)
			}
			if !h.Missing {
				h.Missing = true
				tx.Put(&h)
			}
		}
		return nil
	})
	if err = cmp.Or(err, missing); err == nil {
		err = a.Client.CheckStorageClass(ctx, claim.Spec.StorageClassName)
	}
	if err != nil {
		return err
	}
	return a.Client.Create(ctx, claim, false)
}

// recordClaims notes in the bindings that their volumes exist.
func (a *app) recordClaims(ctx context.Context, objects map[client.Ref]object) error {
	return a.State.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		for r, o := range objects {
			if r.Kind != claimKind || o.deleting {
				continue
			}
			if h := snap.BindingOn(o.volume, o.node); h.Node == o.node && o.node != "" && (h.ID != o.uid || h.Missing) {
				h.ID, h.Missing = o.uid, false
				tx.Put(&h)
			}
		}
		return nil
	})
}

// warnOfDeletedClaims raises an event for each claim that is being deleted while replicas use it. Kubernetes keeps such a claim
// only until their pods stop.
func (a *app) warnOfDeletedClaims(ctx context.Context, snap *store.Snapshot, objects map[client.Ref]object) error {
	for r, o := range objects {
		if r.Kind != claimKind || !o.deleting || a.warned[o.uid] || len(users(snap, o.volume, o.node)) == 0 {
			continue
		}
		err := a.State.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
			tx.Event(holdfast.Event{Type: holdfast.VolumeDeleting, App: a.name, Message: fmt.Sprintf(
				"%s was deleted, so volume %s is lost when its pod stops: copy the data now, or set its PersistentVolume's reclaim policy to Retain", r, o.volume)})
			return nil
		})
		if err != nil {
			return err
		}
		a.warned[o.uid] = true
	}
	return nil
}

// Volumes implements server.Volumes with the apps' claims.
type Volumes struct{ *Engine }

// claims returns the claims of the named volume, or of all volumes.
func (v Volumes) claims(ctx context.Context, name string) (all []*corev1.PersistentVolumeClaim, _ error) {
	snap := v.State.Snapshot()
	apps := appsWithData(snap)
	for _, e := range snap.Events.All("") { // anonymous volumes have no owner record
		if e.Type == holdfast.AppRemoved && !slices.Contains(apps, e.App) {
			apps = append(apps, e.App)
		}
	}
	if owner, ok := snap.Owners.Get(name); ok {
		apps = []string{owner.App}
	}
	for _, app := range apps {
		claims, err := v.claimsOf(ctx, app)
		switch h, bound := snap.VolumeBindings.Get(name); {
		case !errors.Is(err, holdfast.ErrForbidden):
		case bound && h.ID != "":
			err = fmt.Errorf("volume %s: %w\nholdfast up restores the namespace and its RoleBinding", name, err)
		default: // a namespace that was deleted has no role binding
			err = nil
		}
		if err != nil {
			return nil, err
		}
		all = append(all, slices.DeleteFunc(claims, func(c *corev1.PersistentVolumeClaim) bool {
			return name != "" && c.Annotations[render.VolumeAnnotation] != name
		})...)
	}
	return all, nil
}

// users returns the replicas that mount a volume and have not ended. node may be "" for any.
func users(snap *store.Snapshot, volume, node string) (ids []string) {
	for id, r := range snap.Replicas.All("") {
		st, reported := snap.Statuses.Get(id)
		if (!reported || !st.State.Ended()) && (node == "" || r.Node == node) && slices.Contains(plan.VolumesOf(snap, r), volume) {
			ids = append(ids, id)
		}
	}
	return ids
}

func (v Volumes) describe(ctx context.Context, name string) (all []api.VolumeInfo, _ error) {
	claims, err := v.claims(ctx, name)
	snap := v.State.Snapshot()
	for _, c := range claims {
		volume, node, app := c.Annotations[render.VolumeAnnotation], c.Annotations[render.NodeAnnotation], c.Annotations[render.AppAnnotation]
		_, named := snap.Owners.Get(volume)
		all = append(all, api.VolumeInfo{
			Name: volume, App: app, Driver: *cmp.Or(c.Spec.StorageClassName, new(string)), Node: node, Path: client.RefOf(c).String(),
			SizeBytes: c.Status.Capacity.Storage().Value(), Created: c.CreationTimestamp.Time, UsedBy: users(snap, volume, node),
			Anonymous: !named, Labels: map[string]string{holdfast.AppLabel: app},
		})
	}
	slices.SortFunc(all, func(a, b api.VolumeInfo) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Node, b.Node)) })
	return all, err
}

// List implements server.Volumes. A volume's size is its claim's capacity.
func (v Volumes) List(ctx context.Context) ([]api.VolumeInfo, error) { return v.describe(ctx, "") }

// Get implements server.Volumes.
func (v Volumes) Get(ctx context.Context, name string) (api.VolumeInfo, error) {
	all, err := v.describe(ctx, name)
	if err != nil || len(all) == 0 {
		return api.VolumeInfo{}, cmp.Or(err, holdfast.Errorf(holdfast.ErrNotFound, "volume %s does not exist", name))
	}
	return all[0], nil
}

// Remove implements server.Volumes. It returns once the volume's claims are gone.
func (v Volumes) Remove(ctx context.Context, name string) error {
	if name == "" { // claims would return those of all volumes
		return holdfast.Errorf(holdfast.ErrInvalid, "a volume needs a name")
	}
	var bindings []*holdfast.VolumeBinding
	snap := v.State.Snapshot()
	if db := snap.DatabaseIn(name); db != nil && db.Service != "" {
		return holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by database %s: remove that service first", name, db.Service)
	}
	if ids := users(snap, name, ""); len(ids) > 0 {
		return holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by %s", name, strings.Join(ids, ", "))
	}
	for _, h := range snap.VolumeBindings.All(name) {
		if h.Volume == name {
			bindings = append(bindings, h)
		}
	}
	claims, err := v.claims(ctx, name)
	if err == nil && len(claims)+len(bindings) == 0 {
		return holdfast.Errorf(holdfast.ErrNotFound, "volume %s does not exist", name)
	}
	for _, c := range claims {
		err = errors.Join(err, v.Client.Delete(ctx, client.RefOf(c), string(c.UID), nil))
	}
	if err == nil {
		err = v.State.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
			for _, h := range bindings {
				tx.Delete(h)
			}
			return nil
		})
	}
	for _, c := range claims {
		err = cmp.Or(err, v.awaitDeleted(ctx, c))
	}
	return err
}

// deleteWithin limits the wait for a claim that some pod still names.
const deleteWithin = time.Minute

func (v Volumes) awaitDeleted(ctx context.Context, claim *corev1.PersistentVolumeClaim) error {
	ctx, cancel := context.WithTimeout(ctx, deleteWithin)
	defer cancel()
	for {
		now, err := client.Get[client.Metadata](ctx, v.Client, client.RefOf(claim))
		if errors.Is(err, holdfast.ErrNotFound) || err == nil && now.UID != claim.UID {
			return nil
		}
		if pause.For(ctx, 200*time.Millisecond) != nil {
			return holdfast.Errorf(holdfast.ErrUnavailable, "%s is deleted once no pod mounts it: see kubectl describe", client.RefOf(claim))
		}
	}
}

var (
	errNoSnapshots = holdfast.Errorf(holdfast.ErrUnsupported, "on Kubernetes, volumes have no snapshots: use the cluster's VolumeSnapshots or its backup tool")
	errNoTransfer  = holdfast.Errorf(holdfast.ErrUnsupported, "on Kubernetes, a volume is created by its first replica and reached only through one: use holdfast cp")
)

// Create implements server.Volumes.
func (Volumes) Create(context.Context, holdfast.Volume) (api.VolumeInfo, error) {
	return api.VolumeInfo{}, errNoTransfer
}

// Export implements server.Volumes.
func (Volumes) Export(context.Context, string, string, io.Writer) error { return errNoTransfer }

// Import implements server.Volumes.
func (Volumes) Import(context.Context, string, io.Reader) (api.VolumeInfo, error) {
	return api.VolumeInfo{}, errNoTransfer
}

// Snapshots implements server.Volumes. There are none.
func (Volumes) Snapshots(context.Context, string) ([]api.VolumeSnapshot, error) { return nil, nil }

// Snapshot implements server.Volumes.
func (Volumes) Snapshot(context.Context, string, string) (api.VolumeSnapshot, error) {
	return api.VolumeSnapshot{}, errNoSnapshots
}

// Restore implements server.Volumes.
func (Volumes) Restore(context.Context, string, string) (api.VolumeSnapshot, error) {
	return api.VolumeSnapshot{}, errNoSnapshots
}

// RemoveSnapshot implements server.Volumes.
func (Volumes) RemoveSnapshot(context.Context, string, string) error { return errNoSnapshots }

// Survey implements server.Volumes. Admit refuses the mounts that would need it.
func (Volumes) Survey(context.Context, []string) (holdfast.PathSurvey, error) {
	return nil, holdfast.Errorf(holdfast.ErrUnsupported, "Holdfast cannot see the files of Kubernetes nodes")
}
