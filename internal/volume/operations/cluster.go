package operations

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/server/forward"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// ClusterWide returns the volumes of all nodes. Requests for other nodes' volumes go through f.
func (v Local) ClusterWide(f *forward.Forwarder) server.Volumes { return allVolumes{v, f} }

// allVolumes implements server.Volumes for users. It forwards each request to the node that the
// volume is bound to.
type allVolumes struct {
	Local
	forwarder *forward.Forwarder
}

// queryTimeout bounds how long a listing waits for a node.
const queryTimeout = 3 * time.Second

// owner returns the client of the node that a volume is bound to, or nil if that is this node or
// none.
func (v allVolumes) owner(name string) (*api.Client, error) {
	snap := v.state.Snapshot()
	h, ok := snap.VolumeBindings.Get(name)
	if !ok || h.Node == v.node || !v.forwarder.Enabled() {
		return nil, nil
	}
	if snap.NodeStatus(h.Node).Dead() {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "volume %s is on node %s, which is dead", name, snap.NodeName(h.Node))
	}
	return v.forwarder.Client(h.Node), nil
}

// others returns the clients of the other nodes that are not dead, by ID.
func (v allVolumes) others() map[string]*api.Client {
	out := map[string]*api.Client{}
	if !v.forwarder.Enabled() {
		return out
	}
	snap := v.state.Snapshot()
	for id := range snap.Nodes.All("") {
		if id != v.node && !snap.NodeStatus(id).Dead() {
			out[id] = v.forwarder.Client(id)
		}
	}
	return out
}

// queryOthers calls ask for all other nodes in parallel, and returns the successful responses by
// node.
func queryOthers[T any](ctx context.Context, v allVolumes, ask func(context.Context, *api.Client) (T, error)) map[string]T {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	out := map[string]T{}
	for id, c := range v.others() {
		asking.Go(func() {
			if said, err := ask(ctx, c); err == nil {
				mu.Lock()
				defer mu.Unlock()
				out[id] = said
			}
		})
	}
	asking.Wait()
	return out
}

// List implements server.Volumes. Volumes of unresponsive nodes are listed from the state, if
// another node could take them over.
func (v allVolumes) List(ctx context.Context) ([]api.VolumeInfo, error) {
	all, err := v.Local.List(ctx)
	if err != nil {
		return nil, err
	}
	said := queryOthers(ctx, v, func(ctx context.Context, c *api.Client) ([]api.VolumeInfo, error) { return c.Volumes(ctx) })
	for _, list := range said {
		all = append(all, list...)
	}
	snap, owners := v.state.Snapshot(), v.owners()
	for _, h := range snap.VolumeBindings.All("") {
		if _, answered := said[h.Node]; answered || h.Node == v.node || h.PerNode || h.Lineage != "" {
			continue
		}
		why := "node " + snap.NodeName(h.Node) + " does not respond"
		if snap.Removed(h.Node) {
			why = "node " + snap.NodeName(h.Node) + " was removed"
		} else if snap.NodeStatus(h.Node).Dead() {
			why = "node " + snap.NodeName(h.Node) + " is dead"
		}
		all = append(all, v.fromState(h, owners, why))
	}
	for name, h := range snap.VolumeBindings.All("") { // no node lists a replicated volume that is not mounted
		if h.Replicated && !slices.ContainsFunc(all, func(listed api.VolumeInfo) bool { return listed.Name == name }) {
			all = append(all, v.fromState(h, owners, "it is not mounted"))
		}
	}
	slices.SortFunc(all, func(a, b api.VolumeInfo) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Node, b.Node)) })
	return all, nil
}

// fromState describes a volume on which its node cannot report.
func (v allVolumes) fromState(h *holdfast.VolumeBinding, owners map[string]string, why string) api.VolumeInfo {
	info := api.VolumeInfo{Name: h.Volume, App: owners[h.Volume], Driver: "local", Node: h.Node, Unavailable: why}
	v.addPolicy(&info)
	return info
}

// Get implements server.Volumes.
func (v allVolumes) Get(ctx context.Context, name string) (api.VolumeInfo, error) {
	c, err := v.owner(name)
	if err != nil || c == nil {
		return forward.Locally(err, func() (api.VolumeInfo, error) { return v.Local.Get(ctx, name) })
	}
	return c.Volume(ctx, name)
}

// Remove implements server.Volumes. It removes the volume on its node, or else on the first node
// that has one of that name. If the volume's node is gone for good, only the binding is deleted.
func (v allVolumes) Remove(ctx context.Context, name string) error {
	snap := v.state.Snapshot()
	if db := snap.DatabaseIn(name); db != nil && db.Service != "" {
		return holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by database %s: remove that service first", name, db.Service)
	}
	if snap.ReplicatedVolume(name) != nil {
		removed := false
		err := v.state.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
			actions, err := plan.RemoveCopies(snap, name, tx.Now())
			plan.Apply(tx, actions)
			h, bound := snap.VolumeBindings.Get(name)
			removed = !bound || h.Replicated
			return err
		})
		if err != nil || removed {
			return err
		}
	}
	if err := v.removeStandbys(ctx, snap, name); err != nil {
		return err
	}
	return v.removeBound(ctx, name) // the planner then drops the database's record
}

// removeStandbys removes the copies that a database's standbys have of a volume. It removes nothing while the volume is in use, or
// one of the nodes is dead.
func (v allVolumes) removeStandbys(ctx context.Context, snap *store.Snapshot, name string) error {
	var nodes []string
	for _, h := range snap.VolumeBindings.All(name + "/") {
		if !h.Standby || snap.Removed(h.Node) {
			continue
		}
		if snap.NodeStatus(h.Node).Dead() {
			return holdfast.Errorf(holdfast.ErrUnavailable, "volume %s has a copy on node %s, which is dead", name, snap.NodeName(h.Node))
		}
		nodes = append(nodes, h.Node)
	}
	if len(nodes) > 0 && !nodeIsGone(snap, name) {
		if info, err := v.Get(ctx, name); err != nil && !errors.Is(err, holdfast.ErrNotFound) {
			return err
		} else if slices.ContainsFunc(info.UsedBy, func(id string) bool { r, ok := snap.Replicas.Get(id); return ok && r.Desired == holdfast.Run }) {
			return holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by %s", name, strings.Join(info.UsedBy, ", "))
		}
	}
	for _, node := range nodes {
		remove := v.Local.Remove
		if node != v.node {
			remove = v.forwarder.Client(node).RemoveVolume
		}
		if err := remove(ctx, name); err != nil && !errors.Is(err, holdfast.ErrNotFound) {
			return err
		}
	}
	return nil
}

func (v allVolumes) removeBound(ctx context.Context, name string) error {
	if nodeIsGone(v.state.Snapshot(), name) {
		return v.state.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
			if !nodeIsGone(snap, name) {
				return holdfast.Errorf(holdfast.ErrConflict, "volume %s was just recovered and has not been removed", name)
			}
			h, _ := snap.VolumeBindings.Get(name)
			tx.Delete(h)
			return nil
		})
	}
	if _, err := v.owner(name); err != nil {
		return err
	}
	return v.tryNodes(name, func(c *api.Client) error {
		if c == nil {
			return v.Local.Remove(ctx, name)
		}
		return c.RemoveVolume(ctx, name)
	})
}

// Snapshots implements server.Volumes.
func (v allVolumes) Snapshots(ctx context.Context, name string) ([]api.VolumeSnapshot, error) {
	all, err := v.Local.Snapshots(ctx, name)
	for _, list := range queryOthers(ctx, v, func(ctx context.Context, c *api.Client) ([]api.VolumeSnapshot, error) { return c.Snapshots(ctx, name) }) {
		all = append(all, list...)
	}
	slices.SortFunc(all, func(a, b api.VolumeSnapshot) int {
		return cmp.Or(cmp.Compare(a.Volume, b.Volume), a.Created.Compare(b.Created), cmp.Compare(a.ID, b.ID), cmp.Compare(a.Node, b.Node))
	})
	return all, err
}

// Snapshot implements server.Volumes.
func (v allVolumes) Snapshot(ctx context.Context, name, why string) (api.VolumeSnapshot, error) {
	c, err := v.owner(name)
	if err != nil || c == nil {
		return forward.Locally(err, func() (api.VolumeSnapshot, error) { return v.Local.Snapshot(ctx, name, why) })
	}
	return c.Snapshot(ctx, name, why)
}

// Restore implements server.Volumes.
func (v allVolumes) Restore(ctx context.Context, name, id string) (api.VolumeSnapshot, error) {
	c, err := v.owner(name)
	if snap := v.state.Snapshot(); err == nil && snap.IsReplicated(name) {
		var all []api.VolumeSnapshot
		if all, err = v.Snapshots(ctx, name); err == nil {
			id, err = restorable(snap, all, name, id)
		}
	}
	if err != nil || c == nil {
		return forward.Locally(err, func() (api.VolumeSnapshot, error) { return v.Local.Restore(ctx, name, id) })
	}
	return c.Restore(ctx, name, id)
}

// restorable returns the ID that a snapshot of a replicated volume, by default the newest, has on the primary's node. Snapshots stay
// behind in a failover. all lists those of all nodes, oldest first.
func restorable(snap *store.Snapshot, all []api.VolumeSnapshot, name, id string) (string, error) {
	wanted := len(all) - 1
	if id != "" {
		wanted = slices.IndexFunc(all, func(s api.VolumeSnapshot) bool { return s.ID == id })
	} else if rv := snap.ReplicatedVolume(name); rv != nil {
		if i := slices.IndexFunc(rv.Members, func(m holdfast.DatabaseMember) bool { return snap.NodeStatus(m.Node).Dead() }); i >= 0 {
			return "", holdfast.Errorf(holdfast.ErrUnavailable, "node %s is dead, and may have the newest snapshot: name one of holdfast volume snapshots %s",
				snap.NodeName(rv.Members[i].Node), name)
		}
	}
	if wanted < 0 {
		return "", holdfast.Errorf(holdfast.ErrNotFound, "no live node has such a snapshot of volume %[1]s: see holdfast volume snapshots %[1]s", name)
	}
	primary, _ := snap.VolumeBindings.Get(name)
	for _, s := range all {
		if s.Node == primary.Node && s.Created.Equal(all[wanted].Created) { // itself, or a copy of it
			return s.ID, nil
		}
	}
	return "", holdfast.Errorf(holdfast.ErrConflict, "snapshot %[1]s is on node %[2]s, but volume %[3]s is on %[4]s: first run holdfast volume move %[3]s --to %[2]s",
		all[wanted].ID, snap.NodeName(all[wanted].Node), name, snap.NodeName(primary.Node))
}

// RemoveSnapshot implements server.Volumes: on the volume's node, or else on the first that has it.
func (v allVolumes) RemoveSnapshot(ctx context.Context, name, id string) error {
	return v.tryNodes(name, func(c *api.Client) error {
		if c == nil {
			return v.Local.RemoveSnapshot(ctx, name, id)
		}
		return c.RemoveSnapshot(ctx, name, id)
	})
}

// Export implements server.Volumes: from the volume's node, or else from the first that has the
// snapshot.
func (v allVolumes) Export(ctx context.Context, name, id string, w io.Writer) error {
	return v.tryNodes(name, func(c *api.Client) error {
		if c == nil {
			return v.Local.Export(ctx, name, id, w)
		}
		tar, err := c.ExportVolume(ctx, name, id)
		if err != nil {
			return err
		}
		defer tar.Close()
		_, err = io.Copy(w, tar)
		return err
	})
}

// tryNodes calls do for the volume's node unless that is dead, then for this node, then for the
// others, until one does not return ErrNotFound. The client of this node is nil.
func (v allVolumes) tryNodes(name string, do func(*api.Client) error) error {
	c, dead := v.owner(name)
	err := dead
	if err == nil {
		err = do(c)
	}
	if !errors.Is(err, holdfast.ErrNotFound) && dead == nil {
		return err
	}
	rest := []*api.Client{nil}
	for _, other := range v.others() {
		rest = append(rest, other)
	}
	for _, other := range rest {
		if other == c && dead == nil {
			continue
		}
		if again := do(other); !errors.Is(again, holdfast.ErrNotFound) {
			return again
		}
	}
	return err
}

// Import implements server.Volumes. A volume whose node is gone for good moves to this one.
func (v allVolumes) Import(ctx context.Context, name string, r io.Reader) (api.VolumeInfo, error) {
	if nodeIsGone(v.state.Snapshot(), name) {
		return v.Local.Import(ctx, name, r)
	}
	c, err := v.owner(name)
	if err != nil || c == nil {
		return forward.Locally(err, func() (api.VolumeInfo, error) { return v.Local.Import(ctx, name, r) })
	}
	return c.ImportVolume(ctx, name, r)
}

// Create implements server.Volumes.
func (v allVolumes) Create(ctx context.Context, vol holdfast.Volume) (api.VolumeInfo, error) {
	c, err := v.owner(vol.Name)
	if err != nil || c == nil {
		return forward.Locally(err, func() (api.VolumeInfo, error) { return v.Local.Create(ctx, vol) })
	}
	return c.CreateVolume(ctx, vol)
}

// Survey implements server.Volumes.
func (v allVolumes) Survey(ctx context.Context, paths []string) (holdfast.PathSurvey, error) {
	all, err := v.Local.Survey(ctx, paths)
	if err != nil {
		return nil, err
	}
	ask := func(ctx context.Context, c *api.Client) (holdfast.PathSurvey, error) {
		return c.SurveyPaths(ctx, paths)
	}
	for node, answer := range queryOthers(ctx, v, ask) {
		all[node] = answer[node]
	}
	return all, nil
}
