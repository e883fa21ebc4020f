package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// copiesFiles reports whether the project has files that are copied to the nodes. If this machine is the only node they are
// mounted in place, so that edits show at once.
func (a *app) copiesFiles(ctx context.Context, p *compose.Project) (bool, error) {
	has := slices.ContainsFunc(p.Deployment.Services, func(s holdfast.Spec) bool { return slices.ContainsFunc(s.Mounts, p.Copies) })
	if !has || !a.agentIsLocal() {
		return has, nil
	}
	nodes, err := a.api().Nodes(ctx)
	return len(nodes) > 1, err
}

// packFiles calls p.CopyFiles if the cluster needs that.
func (a *app) packFiles(ctx context.Context, p *compose.Project) (map[string][]byte, error) {
	if copies, err := a.copiesFiles(ctx, p); err != nil || !copies {
		return nil, err
	}
	return p.CopyFiles(a.agentIsLocal())
}

// sendFiles adds the project's files to its deployment, and sends the images of large ones that the agent lacks.
func (a *app) sendFiles(ctx context.Context, screen *live, p *compose.Project, f upFlags) error {
	images, err := a.packFiles(ctx, p)
	if err != nil {
		return err
	}
	for _, ref := range sortedKeys(images) {
		img, err := a.kept(ctx, ref, f)
		if errors.Is(err, holdfast.ErrNotFound) {
			change := screen.start("copy project files")
			img, err = a.sendImage(ctx, ref, !f.dryRun, bytes.NewReader(images[ref]), change)
			screen.finish(change, size(img.SizeBytes), jobError(ctx, err))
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
