package api

import (
	"context"
	"io"
	"net/http"

	"github.com/holdfast/holdfast"
)

// Volumes lists the node's volumes.
func (c *Client) Volumes(ctx context.Context) ([]VolumeInfo, error) {
	return get[[]VolumeInfo](ctx, c, call{method: http.MethodGet, path: at("volumes")})
}

// Volume returns one volume. ErrNotFound.
func (c *Client) Volume(ctx context.Context, name string) (VolumeInfo, error) {
	return get[VolumeInfo](ctx, c, call{method: http.MethodGet, path: at("volumes", name)})
}

// CreateVolume makes an empty volume, if it is not there yet.
func (c *Client) CreateVolume(ctx context.Context, v holdfast.Volume) (VolumeInfo, error) {
	return get[VolumeInfo](ctx, c, call{
		method: http.MethodPut, path: at("volumes", v.Name), json: CreateVolume{Driver: v.Driver, DriverOpts: v.DriverOpts, Labels: v.Labels},
	})
}

// RemoveVolume deletes a volume and its data.
func (c *Client) RemoveVolume(ctx context.Context, name string) error {
	_, err := get[none](ctx, c, call{method: http.MethodDelete, path: at("volumes", name)})
	return err
}

// RecoverVolume has a volume whose node is dead begin anew on another; with dryRun it only says what would change.
func (c *Client) RecoverVolume(ctx context.Context, name string, r RecoverRequest, dryRun bool) (Changes, error) {
	return get[Changes](ctx, c, call{method: http.MethodPost, path: at("volumes", name, "recover"), query: values("dryRun", flag(dryRun)), json: r})
}

// Snapshots lists the snapshots of a volume, or of all for "".
func (c *Client) Snapshots(ctx context.Context, volume string) ([]VolumeSnapshot, error) {
	return get[[]VolumeSnapshot](ctx, c, call{method: http.MethodGet, path: at("snapshots"), query: values("volume", volume)})
}

// Snapshot takes a snapshot of a volume.
func (c *Client) Snapshot(ctx context.Context, volume, why string) (VolumeSnapshot, error) {
	return get[VolumeSnapshot](ctx, c, call{method: http.MethodPost, path: at("volumes", volume, "snapshots"), json: map[string]string{"why": why}})
}

// RemoveSnapshot deletes a snapshot.
func (c *Client) RemoveSnapshot(ctx context.Context, volume, id string) error {
	_, err := get[none](ctx, c, call{method: http.MethodDelete, path: at("volumes", volume, "snapshots", id)})
	return err
}

// Restore makes a volume what it was when snapshot id was taken; "" is the newest.
func (c *Client) Restore(ctx context.Context, volume, id string) (VolumeSnapshot, error) {
	return get[VolumeSnapshot](ctx, c, call{method: http.MethodPost, path: at("volumes", volume, "restore"), json: map[string]string{"snapshot": id}})
}

// ExportVolume returns a snapshot of a volume as a tar, or with id "" the volume as it is now; the caller closes it.
func (c *Client) ExportVolume(ctx context.Context, volume, id string) (io.ReadCloser, error) {
	resp, err := c.do(ctx, call{method: http.MethodGet, path: at("volumes", volume, "export"), query: values("snapshot", id)})
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}

// ImportVolume makes a volume of the tar r.
func (c *Client) ImportVolume(ctx context.Context, volume string, r io.Reader) (VolumeInfo, error) {
	return get[VolumeInfo](ctx, c, call{method: http.MethodPost, path: at("volumes", volume, "import"), raw: r, rawType: ContentTypeTar})
}

// SurveyPaths returns what each node that answers has at the given absolute paths.
func (c *Client) SurveyPaths(ctx context.Context, paths []string) (holdfast.PathSurvey, error) {
	return get[holdfast.PathSurvey](ctx, c, call{method: http.MethodPost, path: at("paths", "survey"), json: paths})
}
