// Package operations implements the API's volume operations, for one node and for the whole cluster.
// It keeps the volume bindings in the cluster state in step with the volumes on disk.
package operations

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/agent"
	"github.com/holdfast/holdfast/internal/plan/backup"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures a Local.
type Config struct {
	NodeID  string
	Store   *volume.Store
	State   *store.Store
	Freezer *agent.Freezer // pauses replicas for snapshots, through Pauser
	Pauser  agent.Pauser
	// Freed waits until a stopped replica has released its volumes.
	Freed func(ctx context.Context, replica string) error
}

// Local implements server.Volumes for one node.
type Local struct {
	store   *volume.Store
	state   *store.Store
	node    string
	freezer *agent.Freezer
	pauser  agent.Pauser
	freed   func(ctx context.Context, replica string) error
}

// New returns the volumes of one node.
func New(cfg Config) Local {
	return Local{store: cfg.Store, state: cfg.State, node: cfg.NodeID, freezer: cfg.Freezer, pauser: cfg.Pauser, freed: cfg.Freed}
}

// Binding returns the binding of a volume as this node's volume store has to see it.
func (v Local) Binding(name string) holdfast.VolumeBinding {
	snap := v.state.Snapshot()
	h := snap.BindingOn(name, v.node)
	if h.Node != v.node && nodeIsGone(snap, name) {
		h.Epoch++ // a volume that is created here replaces that one, which is set aside if its node returns
	}
	return h
}

// List implements server.Volumes.
func (v Local) List(ctx context.Context) ([]api.VolumeInfo, error) {
	all, err := v.store.List()
	if err != nil {
		return nil, err
	}
	owners := v.owners()
	views := make([]api.VolumeInfo, 0, len(all))
	for _, info := range all {
		view, err := v.view(ctx, info, owners)
		if err != nil {
			return nil, err
		}
		views = append(views, view)
	}
	for _, h := range v.state.Snapshot().VolumeBindings.All("") {
		if h.Node == v.node && h.Missing {
			missing := api.VolumeInfo{
				Name: h.Volume, App: owners[cmp.Or(h.Lineage, h.Volume)], Driver: "local", Node: v.node, Anonymous: h.Lineage != "",
				Unavailable: "missing on node " + v.state.Snapshot().NodeName(v.node),
			}
			v.addPolicy(&missing)
			views = append(slices.DeleteFunc(views, func(other api.VolumeInfo) bool { return other.Name == h.Volume }), missing)
		}
	}
	return views, nil
}

// Get implements server.Volumes.
func (v Local) Get(ctx context.Context, name string) (api.VolumeInfo, error) {
	info, err := v.store.Inspect(name)
	if err != nil {
		return api.VolumeInfo{}, err
	}
	return v.view(ctx, info, v.owners())
}

// Remove implements server.Volumes. It also deletes the volume's binding.
func (v Local) Remove(ctx context.Context, name string) error {
	if err := v.checkNotMoving(name); err != nil {
		return err
	}
	if err := v.awaitReleased(ctx, name); errors.Is(err, holdfast.ErrNotFound) && v.store.CheckPresent(name) != nil {
		return v.unbind(ctx, name) // it is missing, and the user gives it up
	} else if err != nil {
		return err
	}
	if err := v.store.Remove(ctx, name); err != nil {
		return err
	}
	return v.unbind(ctx, name)
}

// awaitReleased waits until all stopped replicas have released the volume.
func (v Local) awaitReleased(ctx context.Context, name string) error {
	info, err := v.store.Inspect(name)
	if err != nil {
		return err
	}
	for _, replica := range info.Users {
		if err := v.freed(ctx, replica); err != nil {
			return fmt.Errorf("wait until %s has released volume %s: %w", replica, name, err)
		}
	}
	return nil
}

// unbind deletes the bindings of volumes to this node.
func (v Local) unbind(ctx context.Context, names ...string) error {
	return v.state.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		for _, name := range names {
			if h := snap.BindingOn(name, v.node); h.Node == v.node && !h.Replicated {
				tx.Delete(&h)
			}
		}
		return nil
	})
}

// owners returns the app of each named volume, and of each lineage that a replica may still
// inherit.
func (v Local) owners() map[string]string {
	owners := map[string]string{}
	for name, app := range v.state.Snapshot().Apps.All("") {
		for _, vol := range app.Volumes {
			owners[vol.Name] = name
		}
	}
	for _, r := range v.state.Snapshot().Replicas.All("") {
		if r.Lineage != "" {
			owners[r.Lineage] = r.App
		}
	}
	return owners
}

func (v Local) view(ctx context.Context, info volume.Info, owners map[string]string) (api.VolumeInfo, error) {
	if info.Damage != "" {
		return api.VolumeInfo{
			Name: info.Name, App: owners[info.Name], Driver: "local", Node: v.node, Path: info.Path, UsedBy: info.Users, Damage: info.Damage,
		}, nil
	}
	size, err := v.store.Size(ctx, info.Name)
	if err != nil {
		return api.VolumeInfo{}, err
	}
	newest, err := v.store.FindSnapshot(info.Name, "")
	if err != nil && !errors.Is(err, holdfast.ErrNotFound) {
		return api.VolumeInfo{}, err
	}
	out := api.VolumeInfo{
		Name: info.Name, App: owners[info.Name], Driver: "local", Node: v.node, Path: info.Path, SizeBytes: size,
		Created: info.Created, UsedBy: info.Users, Anonymous: info.Replica != "",
		Labels: info.Labels, Snapshot: newest.Created, HasDriverOpts: len(info.DriverOpts) > 0,
	}
	if lineage, ok := info.Labels[holdfast.LineageLabel]; ok {
		out.Anonymous, out.App = true, owners[lineage]
	}
	v.addPolicy(&out)
	return out, nil
}

// addPolicy adds a volume's snapshot policy, backups and replication from the state.
func (v Local) addPolicy(out *api.VolumeInfo) {
	snap := v.state.Snapshot()
	out.Move, out.Replication = snap.MoveOf(out.Name), server.ViewReplication(snap, out.Name)
	if app, ok := snap.Apps.Get(out.App); ok {
		for _, vol := range app.Volumes {
			if vol.Name == out.Name && !vol.External {
				out.Policy = vol.Snapshots
			}
		}
	}
	for _, b := range snap.Backups.All(store.BackupKey(out.Name, "")) {
		out.Backups = append(out.Backups, *b)
	}
}

// Snapshots implements server.Volumes.
func (v Local) Snapshots(_ context.Context, name string) ([]api.VolumeSnapshot, error) {
	all, err := v.store.Snapshots(name)
	views := make([]api.VolumeSnapshot, len(all))
	for i, s := range all {
		views[i] = v.snapshotView(s)
	}
	return views, err
}

func (v Local) snapshotView(s volume.Snapshot) api.VolumeSnapshot {
	return api.VolumeSnapshot{
		Volume: s.Volume, ID: s.ID, Node: v.node, Created: s.Created, SizeBytes: s.Bytes, Live: s.Live, Reason: s.Reason,
	}
}

// Snapshot implements server.Volumes.
func (v Local) Snapshot(ctx context.Context, name, why string) (api.VolumeSnapshot, error) {
	s, err := v.store.Snapshot(ctx, name, why, v.Freezer(name))
	if err != nil {
		return api.VolumeSnapshot{}, err
	}
	return v.snapshotView(s), nil
}

// Freezer returns how a snapshot pauses the containers that use a volume.
func (v Local) Freezer(name string) volume.Freezer {
	f := volume.Freezer{Pause: func(ctx context.Context, replicas []string) (func(context.Context) error, error) {
		return v.freezer.Freeze(ctx, v.pauser, replicas)
	}}
	for _, d := range backup.Jobs(v.state.Snapshot()) {
		if d.Volume.Name == name {
			f.Limit = d.Volume.Snapshots.MaxPause.Std()
		}
	}
	return f
}

// Restore implements server.Volumes.
func (v Local) Restore(ctx context.Context, name, id string) (api.VolumeSnapshot, error) {
	if err := cmp.Or(v.checkUnreplicated(name), v.checkNotMoving(name)); err != nil {
		return api.VolumeSnapshot{}, err
	}
	if err := v.awaitReleased(ctx, name); err != nil && !errors.Is(err, holdfast.ErrNotFound) { // a restore recreates a deleted volume
		return api.VolumeSnapshot{}, err
	}
	s, err := v.store.Restore(ctx, name, id)
	if err == nil {
		err = v.accept(ctx, name)
	}
	if err != nil {
		return api.VolumeSnapshot{}, err
	}
	return v.snapshotView(s), nil
}

// checkUnreplicated refuses to replace the data of one member of a database, which the others would then contradict.
func (v Local) checkUnreplicated(name string) error {
	if v.state.Snapshot().DatabaseIn(name) == nil {
		return nil
	}
	return holdfast.Errorf(holdfast.ErrConflict, "volume %s holds a replicated database: to replace its data, deploy the service without x-holdfast.database first", name)
}

func (v Local) checkNotMoving(name string) error {
	if v.state.Snapshot().MoveOf(name) == nil {
		return nil
	}
	return holdfast.Errorf(holdfast.ErrConflict, "volume %[1]s is moving to another node: wait, or run holdfast volume move --cancel %[1]s", name)
}

// RemoveSnapshot implements server.Volumes.
func (v Local) RemoveSnapshot(_ context.Context, name, id string) error {
	return v.store.RemoveSnapshot(name, id)
}

// Export implements server.Volumes.
func (v Local) Export(ctx context.Context, name, id string, w io.Writer) error {
	if id == "" {
		return v.store.ExportCurrent(ctx, name, v.Freezer(name), w)
	}
	return v.store.Export(ctx, name, id, w)
}

// Import implements server.Volumes.
func (v Local) Import(ctx context.Context, name string, r io.Reader) (api.VolumeInfo, error) {
	if err := v.checkUnreplicated(name); err != nil {
		return api.VolumeInfo{}, err
	}
	if err := v.store.Import(ctx, name, r); err != nil {
		return api.VolumeInfo{}, err
	}
	if err := v.accept(ctx, name); err != nil {
		return api.VolumeInfo{}, err
	}
	return v.bindHere(ctx, name)
}

// accept records that the data which a user has just imported or restored replaces a missing
// volume, if there is one.
func (v Local) accept(ctx context.Context, name string) error {
	return v.state.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		info, err := v.store.Inspect(name)
		if h := snap.BindingOn(name, v.node); err == nil && h.Node == v.node && h.ID != "" && h.ID != info.ID {
			h.ID, h.Missing = info.ID, false
			tx.Put(&h)
		}
		return err
	})
}

// Create implements server.Volumes.
func (v Local) Create(ctx context.Context, vol holdfast.Volume) (api.VolumeInfo, error) {
	if err := v.store.Create(vol); err != nil {
		return api.VolumeInfo{}, err
	}
	return v.bindHere(ctx, vol.Name)
}

// nodeIsGone reports whether a volume is bound to a node that is both removed and dead.
func nodeIsGone(snap *store.Snapshot, name string) bool {
	h, ok := snap.VolumeBindings.Get(name)
	return ok && !h.Replicated && snap.Removed(h.Node) && snap.NodeStatus(h.Node).Dead()
}

// bindHere binds a volume that a user has created or imported to this node, so that its app is
// placed here, and returns it.
func (v Local) bindHere(ctx context.Context, name string) (api.VolumeInfo, error) {
	err := v.state.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		if was, known := snap.VolumeBindings.Get(name); !known && !snap.BindingOn(name, v.node).PerNode {
			tx.Put(&holdfast.VolumeBinding{Volume: name, Node: v.node, Since: time.Now()})
		} else if known && was.Replicated && !v.store.Linked(name) {
			return holdfast.Errorf(holdfast.ErrConflict, "its services have created it meanwhile: stop them, remove it, and try again")
		} else if nodeIsGone(snap, name) {
			info, err := v.store.Inspect(name)
			if err != nil {
				return err
			}
			tx.Put(&holdfast.VolumeBinding{Volume: name, Node: v.node, Since: time.Now(), Epoch: max(was.Epoch, info.Epoch)})
		}
		return nil
	})
	if err != nil {
		return api.VolumeInfo{}, fmt.Errorf("bind volume %s to this node: %w", name, err)
	}
	return v.Get(ctx, name)
}

// Survey implements server.Volumes for this node.
func (v Local) Survey(ctx context.Context, paths []string) (holdfast.PathSurvey, error) {
	states, err := volume.Survey(ctx, paths)
	return holdfast.PathSurvey{v.node: states}, err
}
