package server_test

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func callImages(t *testing.T, a *servertest.Agent, c *api.Client) {
	t.Helper()
	ctx := t.Context()
	deployed, err := c.PruneImages(ctx, true)
	check(t, err)
	if !slices.Contains(deployed.Removed, "web:1") {
		t.Errorf("the images that deployments pulled are %v", deployed.Removed)
	}
	var phases []string
	img, err := c.Pull(ctx, "nginx:1", api.PullOptions{Auth: api.RegistryAuth{Username: "ada", Password: "secret"}}, func(p api.PullProgress) { phases = append(phases, p.Phase) })
	check(t, err)
	if img.Name != "nginx:1" || !slices.Equal(phases, []string{"resolve", "download", "download", "done"}) {
		t.Errorf("pulled %+v with %v", img, phases)
	}
	if got := a.Images.Auth("nginx:1"); got.Username != "ada" || got.Password != "secret" {
		t.Error("the credentials did not arrive")
	}
	phases = nil
	check(t, c.Push(ctx, "nginx:1", api.RegistryAuth{}, func(p api.PullProgress) { phases = append(phases, p.Phase) }))
	if got := a.Images.Pushed(); !slices.Equal(got, []string{"nginx:1"}) || !slices.Equal(phases, []string{"pushing", "done"}) {
		t.Errorf("pushed %v with %v", got, phases)
	}
	check(t, c.Tag(ctx, "nginx:1", "nginx:again"))
	check(t, c.RemoveImage(ctx, "nginx:again"))
	img, err = c.Import(ctx, "tools:1", false, strings.NewReader("a tar"))
	check(t, err)
	if img.SizeBytes != 5 {
		t.Errorf("imported %+v", img)
	}
	if one, err := c.Image(ctx, "tools:1"); err != nil || one.Digest != img.Digest {
		t.Errorf("image is %+v, %v", one, err)
	}
	list, err := c.Images(ctx)
	check(t, err)
	if len(list) != 2 {
		t.Errorf("images are %+v", list)
	}
	check(t, c.RemoveImage(ctx, "tools:1"))
	pruned, err := c.PruneImages(ctx, true)
	check(t, err)
	if !slices.Equal(pruned.Removed, []string{"nginx:1"}) {
		t.Errorf("pruned %+v", pruned)
	}
}

func callMoves(t *testing.T, c *api.Client) {
	t.Helper()
	if _, err := c.MoveVolume(t.Context(), "data", "n1", false); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("move a volume that has no node: %v", err)
	}
	if _, err := c.CancelMove(t.Context(), "data"); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("cancel no move: %v", err)
	}
	_, err := c.MoveVolumesOff(t.Context(), "n1")
	check(t, err)
	_, err = c.Moves(t.Context())
	check(t, err)
}

func callVolumes(t *testing.T, a *servertest.Agent, c *api.Client) {
	t.Helper()
	callMoves(t, c)
	ctx := t.Context()
	a.Volumes.Add(api.VolumeInfo{Name: "data", App: "shop"})
	a.Volumes.Add(api.VolumeInfo{Name: "old", SizeBytes: 7})
	list, err := c.Volumes(ctx)
	check(t, err)
	if len(list) != 2 {
		t.Errorf("volumes are %+v", list)
	}
	v, err := c.Volume(ctx, "data")
	check(t, err)
	if v.App != "shop" {
		t.Errorf("volume is %+v", v)
	}
	callSnapshots(t, c)
	if survey, err := c.SurveyPaths(ctx, []string{"/srv"}); err != nil || survey["n1"]["/srv"] != holdfast.PathPresent {
		t.Errorf("survey is %v, %v", survey, err)
	}
	if _, err := c.RecoverVolume(ctx, "data", api.RecoverRequest{}, true); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("recover a volume that lives nowhere: %v", err)
	}
	if _, err := c.RecoverVolume(ctx, "data", api.RecoverRequest{On: "nowhere", Empty: true}, false); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("recover on a node that is not there: %v", err)
	}
	check(t, c.RemoveVolume(ctx, "data"))
	made, err := c.CreateVolume(ctx, holdfast.Volume{Name: "new", Driver: "local", Labels: map[string]string{"a": "b"}})
	check(t, err)
	if made.Name != "new" || made.Labels["a"] != "b" {
		t.Errorf("made %+v", made)
	}
}

func callSnapshots(t *testing.T, c *api.Client) {
	t.Helper()
	ctx := t.Context()
	taken, err := c.Snapshot(ctx, "data", "by hand")
	check(t, err)
	all, err := c.Snapshots(ctx, "data")
	check(t, err)
	if len(all) != 1 || all[0] != taken || taken.Reason != "by hand" {
		t.Errorf("took %+v, there are %+v", taken, all)
	}
	if _, err := c.Restore(ctx, "data", ""); err != nil {
		t.Errorf("restore the newest: %v", err)
	}
	if _, err := c.Restore(ctx, "data", "none"); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("restore from nothing: %v", err)
	}
	for _, id := range []string{"", taken.ID} {
		r, err := c.ExportVolume(ctx, "data", id)
		check(t, err)
		text, err := io.ReadAll(r)
		if err != nil || string(text) != "tar of data" {
			t.Errorf("exported %q, %v", text, err)
		}
		r.Close()
	}
	if _, err := c.ImportVolume(ctx, "data", strings.NewReader("tar")); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("imported over a volume: %v", err)
	}
	v, err := c.ImportVolume(ctx, "copy", strings.NewReader("tar"))
	check(t, err)
	if v.Name != "copy" || v.SizeBytes != 3 {
		t.Errorf("imported %+v", v)
	}
	check(t, c.RemoveVolume(ctx, "copy"))
	check(t, c.RemoveSnapshot(ctx, "data", taken.ID))
}
