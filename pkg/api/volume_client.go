package api

import (
	"context"
	"io"
	"net/http"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Volumes lists the node's volumes.
func (c *Client) Volumes(ctx context.Context) ([]VolumeInfo, error) {
	return get[[]VolumeInfo](ctx, c, call{method: http.MethodGet, path: apiPath("volumes")})
}

// Volume returns one volume, or ErrNotFound.
func (c *Client) Volume(ctx context.Context, name string) (VolumeInfo, error) {
	return get[VolumeInfo](ctx, c, call{method: http.MethodGet, path: apiPath("volumes", name)})
}

// CreateVolume creates an empty volume unless it exists. It returns ErrConflict if it exists with other driver options.
func (c *Client) CreateVolume(ctx context.Context, v holdfast.Volume) (VolumeInfo, error) {
	return get[VolumeInfo](ctx, c, call{
		method: http.MethodPut, path: apiPath("volumes", v.Name), json: CreateVolume{Driver: v.Driver, DriverOpts: v.DriverOpts, Labels: v.Labels},
	})
}

// RemoveVolume deletes a volume and its data. It returns ErrConflict if a replica uses the volume.
func (c *Client) RemoveVolume(ctx context.Context, name string) error {
	return c.send(ctx, call{method: http.MethodDelete, path: apiPath("volumes", name)})
}

// MoveVolume starts moving a volume and its services to node to, or to the best node if to is "". With dryRun it only reports the
// changes. It returns holdfast.ErrConflict if the volume cannot move there.
func (c *Client) MoveVolume(ctx context.Context, name, to string, dryRun bool) (Changes, error) {
	return get[Changes](ctx, c, call{method: http.MethodPost, path: apiPath("volumes", name, "move"), query: values("dryRun", flag(dryRun)), json: MoveRequest{to}})
}

// MoveVolumesOff starts moving all named volumes off a node. The notes name those that must stay.
func (c *Client) MoveVolumesOff(ctx context.Context, node string) (Changes, error) {
	return get[Changes](ctx, c, call{method: http.MethodPost, path: apiPath("nodes", node, "move-volumes")})
}

// CancelMove ends the move of a volume, which stays where it is. It returns holdfast.ErrConflict if it is not moving.
func (c *Client) CancelMove(ctx context.Context, name string) (Changes, error) {
	return get[Changes](ctx, c, call{method: http.MethodDelete, path: apiPath("volumes", name, "move")})
}

// Moves lists the moves in progress, and those that ended in the last ten minutes.
func (c *Client) Moves(ctx context.Context) ([]holdfast.Move, error) {
	return get[[]holdfast.Move](ctx, c, call{method: http.MethodGet, path: apiPath("moves")})
}

// RecoverVolume recreates a dead node's volume on another node. With dryRun it only reports the changes.
func (c *Client) RecoverVolume(ctx context.Context, name string, r RecoverRequest, dryRun bool) (Changes, error) {
	return get[Changes](ctx, c, call{method: http.MethodPost, path: apiPath("volumes", name, "recover"), query: values("dryRun", flag(dryRun)), json: r})
}

// Snapshots lists the snapshots of a volume. An empty volume means all.
func (c *Client) Snapshots(ctx context.Context, volume string) ([]VolumeSnapshot, error) {
	return get[[]VolumeSnapshot](ctx, c, call{method: http.MethodGet, path: apiPath("snapshots"), query: values("volume", volume)})
}

// Snapshot takes a snapshot of a volume, and stores why as a note. Replicas that use the volume are paused briefly.
func (c *Client) Snapshot(ctx context.Context, volume, why string) (VolumeSnapshot, error) {
	return get[VolumeSnapshot](ctx, c, call{method: http.MethodPost, path: apiPath("volumes", volume, "snapshots"), json: map[string]string{"reason": why}})
}

// RemoveSnapshot deletes a snapshot.
func (c *Client) RemoveSnapshot(ctx context.Context, volume, id string) error {
	return c.send(ctx, call{method: http.MethodDelete, path: apiPath("volumes", volume, "snapshots", id)})
}

// Restore resets a volume to a snapshot. An empty id means the newest. It returns ErrConflict if a replica uses the
// volume.
func (c *Client) Restore(ctx context.Context, volume, id string) (VolumeSnapshot, error) {
	return get[VolumeSnapshot](ctx, c, call{method: http.MethodPost, path: apiPath("volumes", volume, "restore"), json: map[string]string{"snapshot": id}})
}

// ExportVolume returns a snapshot as a tar stream. An empty id exports the volume's current contents. The caller closes
// the stream.
func (c *Client) ExportVolume(ctx context.Context, volume, id string) (io.ReadCloser, error) {
	return c.download(ctx, call{method: http.MethodGet, path: apiPath("volumes", volume, "export"), query: values("snapshot", id)})
}

// ImportVolume creates a volume from a tar stream. It returns ErrConflict if the volume exists.
func (c *Client) ImportVolume(ctx context.Context, volume string, r io.Reader) (VolumeInfo, error) {
	return get[VolumeInfo](ctx, c, call{method: http.MethodPost, path: apiPath("volumes", volume, "import"), raw: r, rawType: ContentTypeTar})
}

// SurveyPaths reports what each reachable node has at the given absolute paths.
func (c *Client) SurveyPaths(ctx context.Context, paths []string) (holdfast.PathSurvey, error) {
	return get[holdfast.PathSurvey](ctx, c, call{method: http.MethodPost, path: apiPath("paths", "survey"), json: paths})
}
