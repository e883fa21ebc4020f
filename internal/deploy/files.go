package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// CopiesFiles reports whether the project has files that are copied to the nodes. If this machine is the only node they are
// mounted in place, so that edits show at once.
func (d *Deployer) CopiesFiles(ctx context.Context, p *compose.Project) (bool, error) {
	has := slices.ContainsFunc(p.Deployment.Services, func(s holdfast.Spec) bool { return slices.ContainsFunc(s.Mounts, p.Copies) })
	if !has || !d.Local {
		return has, nil
	}
	nodes, err := d.Client.Nodes(ctx)
	return len(nodes) > 1, err
}

// PackFiles calls p.CopyFiles if the cluster needs copies. It returns the images of large ones, by reference.
func (d *Deployer) PackFiles(ctx context.Context, p *compose.Project) (map[string][]byte, error) {
	if copies, err := d.CopiesFiles(ctx, p); err != nil || !copies {
		return nil, err
	}
	return p.CopyFiles(d.Local)
}

// sendFiles adds the project's files to its deployment, and sends the images of large ones that the agent lacks.
func (d *Deployer) sendFiles(ctx context.Context, p *compose.Project, opt Options) error {
	images, err := d.PackFiles(ctx, p)
	if err != nil {
		return err
	}
	for _, ref := range slices.Sorted(maps.Keys(images)) {
		img, err := d.kept(ctx, ref, opt)
		if errors.Is(err, holdfast.ErrNotFound) {
			task := d.Progress.Start("copy project files")
			img, err = d.upload(ctx, ref, !opt.DryRun, bytes.NewReader(images[ref]), task)
			task.Finish(Result{Image: &img, Err: taskError(ctx, err)})
		}
		if err != nil {
			return fmt.Errorf("copy project files: %w", err)
		}
		for _, use := range imageNeeds(p)[ref].refs {
			*use = pinned(ref, img)
		}
	}
	return nil
}
