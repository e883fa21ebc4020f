package server

import (
	"cmp"
	"context"
	"errors"
	"io"
	"reflect"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeVolumes() {
	const tag = "volumes"
	handle(s, operation("GET /v1/volumes", "list-volumes", tag, "List the volumes"),
		func(ctx context.Context, _ *struct{}) ([]api.VolumeInfo, error) {
			all, err := s.cfg.Volumes.List(ctx)
			snap := s.cfg.State.Snapshot()
			return filterVisible(ctx, all, func(c caller, v api.VolumeInfo) bool { return c.seesVolume(snap, v.Name) }), err
		})
	handle(s, operation("GET /v1/volumes/{volume}", "get-volume", tag, "Get a volume"),
		func(ctx context.Context, in *VolumePath) (api.VolumeInfo, error) {
			return s.cfg.Volumes.Get(ctx, in.Volume)
		})
	handle(s, operation("PUT /v1/volumes/{volume}", "create-volume", tag, "Create an empty volume unless it exists"),
		func(ctx context.Context, in *createVolumeInput) (api.VolumeInfo, error) {
			if c := callerIn(ctx); len(in.Body.DriverOpts) > 0 && c.role != admin {
				return api.VolumeInfo{}, holdfast.Errorf(holdfast.ErrForbidden, "%s may not create volume %s with driver options, which give access to the host: it needs the role admin", c, in.Volume)
			}
			return s.cfg.Volumes.Create(ctx, holdfast.Volume{Name: in.Volume, Driver: in.Body.Driver, DriverOpts: in.Body.DriverOpts, Labels: in.Body.Labels})
		})
	handle(s, operation("DELETE /v1/volumes/{volume}", "remove-volume", tag, "Delete a volume and its data"),
		func(ctx context.Context, in *VolumePath) (none, error) {
			return none{}, s.removeVolume(ctx, in.Volume)
		})
	handle(s, operation("POST /v1/volumes/{volume}/recover", "recover-volume", tag,
		"Recover a dead node's volume from a copy on another node"),
		func(ctx context.Context, in *recoverInput) (api.Changes, error) {
			return s.commit(ctx, in.DryRun, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
				on := in.Body.On
				if on != "" && !holdfast.IsVirtual(on) {
					n, err := findNode(snap, on)
					if err != nil {
						return nil, err
					}
					on = n.ID
				}
				return plan.Recover(snap, in.Volume, on, in.Body.Empty, now)
			})
		})
	handle(s, operation("POST /v1/paths/survey", "survey-paths", tag, "Report which nodes have the given host paths"), s.surveyPaths)
	s.routeSnapshots(tag)
	s.routeMoves(tag)
}

// removeVolume deletes a volume, and the record of its owner unless an app still declares it or snapshots of it remain. Only
// members can write that record.
func (s *Server) removeVolume(ctx context.Context, name string) error {
	removal := s.cfg.Volumes.Remove(ctx, name)
	if removal != nil && !errors.Is(removal, holdfast.ErrNotFound) {
		return removal
	}
	_, owned := s.cfg.State.Snapshot().Owners.Get(name)
	if in := s.cfg.Cluster(); !owned || callerIn(ctx).node || in.ID != "" && !in.Member {
		return removal
	}
	if left, err := s.cfg.Volumes.Snapshots(ctx, name); len(left) > 0 || err != nil && !errors.Is(err, holdfast.ErrNotFound) {
		return removal
	}
	return cmp.Or(removal, s.cfg.State.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		plan.Apply(tx, plan.Disown(snap, name))
		return nil
	}))
}

func (s *Server) routeSnapshots(tag string) {
	handle(s, operation("GET /v1/snapshots", "list-snapshots", tag, "List volume snapshots"),
		func(ctx context.Context, in *snapshotsInput) ([]api.VolumeSnapshot, error) {
			all, err := s.cfg.Volumes.Snapshots(ctx, in.Volume)
			snap := s.cfg.State.Snapshot()
			return filterVisible(ctx, all, func(c caller, v api.VolumeSnapshot) bool { return c.seesVolume(snap, v.Volume) }), err
		})
	handle(s, operation("POST /v1/volumes/{volume}/snapshots", "take-snapshot", tag,
		"Take a snapshot; briefly pauses replicas that use the volume"),
		func(ctx context.Context, in *takeSnapshotInput) (api.VolumeSnapshot, error) {
			return s.cfg.Volumes.Snapshot(ctx, in.Volume, in.Body.Why)
		})
	handle(s, operation("DELETE /v1/volumes/{volume}/snapshots/{snapshot}", "remove-snapshot", tag, "Delete a snapshot"),
		func(ctx context.Context, in *snapshotInput) (none, error) {
			return none{}, s.cfg.Volumes.RemoveSnapshot(ctx, in.Volume, in.Snapshot)
		})
	handle(s, operation("POST /v1/volumes/{volume}/restore", "restore-volume", tag,
		"Restore a snapshot; the current contents are saved as a new snapshot"),
		func(ctx context.Context, in *restoreInput) (api.VolumeSnapshot, error) {
			return s.cfg.Volumes.Restore(ctx, in.Volume, in.Body.Snapshot)
		})
	handleRaw(s, operation("GET /v1/volumes/{volume}/export", "export-volume", tag, "Download a volume or snapshot as a tar"),
		s.response("Tar", api.ContentTypeTar, nil), s.exportVolume)
	load := operation("POST /v1/volumes/{volume}/import", "import-volume", tag, "Create a volume from a tar")
	load.RequestBody = bytesBody(api.ContentTypeTar, "The contents of the volume")
	handleRaw(s, load, s.response("The volume", "application/json", reflect.TypeFor[api.VolumeInfo]()), s.importVolume)
}

func (s *Server) exportVolume(_ context.Context, in *exportInput) (*huma.StreamResponse, error) {
	return downloadOf(func(ctx context.Context, tar io.Writer) error {
		return s.cfg.Volumes.Export(ctx, in.Volume, in.Snapshot, tar)
	}), nil
}

func (s *Server) importVolume(_ context.Context, in *VolumePath) (*huma.StreamResponse, error) {
	return uploadOf(func(ctx context.Context, tar io.Reader) (any, error) {
		return s.cfg.Volumes.Import(ctx, in.Volume, tar)
	}), nil
}

type createVolumeInput struct {
	VolumePath
	Body api.CreateVolume
}

type snapshotsInput struct {
	Volume string `query:"volume" maxLength:"255" doc:"Only snapshots of this volume"`
}

type snapshotInput struct {
	VolumePath
	Snapshot string `path:"snapshot" maxLength:"255" doc:"ID of the snapshot"`
}

type exportInput struct {
	VolumePath
	Snapshot string `query:"snapshot" maxLength:"255" doc:"ID of the snapshot; empty means the current contents"`
}

type takeSnapshotInput struct {
	VolumePath
	Body struct {
		Why string `json:"reason,omitempty" maxLength:"200" doc:"A note that is shown in the snapshot list"`
	}
}

type recoverInput struct {
	VolumePath
	DryRun bool `query:"dryRun" doc:"Only report what would change and what would be lost"`
	Body   api.RecoverRequest
}

type restoreInput struct {
	VolumePath
	Body struct {
		Snapshot string `json:"snapshot,omitempty" maxLength:"255" doc:"ID of the snapshot; empty means the newest"`
	}
}

// VolumePath holds the path parameter that names a volume.
type VolumePath struct {
	Volume string `path:"volume" maxLength:"255" doc:"Name of the volume"`
}
