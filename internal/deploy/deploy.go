// Package deploy is the client's side of a deployment. It builds and pulls a project's images, uploads them and the project's
// files to the agent, submits the deployment, and waits for the rollout.
//
// It parses no flags and prints nothing: it reports to a Progress. It may import the API client, the Compose loader and package kube.
package deploy

import (
	"context"
	"errors"
	"fmt"
	"runtime"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/kube"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Deployer deploys projects to one cluster.
type Deployer struct {
	// Client reaches the cluster.
	Client *api.Client
	// Local is whether the agent runs on this machine, and so shares its files and its architecture.
	Local bool
	// Kubernetes opens the installation that Client reaches. It is nil unless the cluster runs on Kubernetes.
	Kubernetes func() (*kube.Installation, error)
	// Builder builds the images of services that have a source.
	Builder Builder
	// Credentials returns the user's credentials for the registry of an image, or the zero value.
	Credentials func(ctx context.Context, ref string) api.RegistryAuth
	// Parallel is how many images are built or pulled at a time; default 4.
	Parallel int
	// Progress receives the tasks and the state of rollouts. Arch, Current, CopiesFiles, PackFiles, Failure and WaitForReplica do not
	// use it.
	Progress Progress
}

// Options change how a project is deployed.
type Options struct {
	DryRun  bool // build and upload images, but pull none and only compute the changes
	Rebuild bool // build images even if their inputs are unchanged
	NoBuild bool // use the images that were built last
	NoDeps  bool // the deployment leaves out the dependencies of its services
}

// Current returns an app as it is deployed, or the zero view if it is not.
func (d *Deployer) Current(ctx context.Context, app string) (api.AppView, error) {
	v, err := d.Client.App(ctx, app)
	if errors.Is(err, holdfast.ErrNotFound) {
		return api.AppView{}, nil
	}
	return v, err
}

// Apply adapts p to the cluster's engine, calls Prepare, and submits p's deployment. It does not wait for the rollout.
func (d *Deployer) Apply(ctx context.Context, p *compose.Project, opt Options) (api.Changes, error) {
	if err := d.adapt(ctx, p, opt.DryRun); err != nil {
		return api.Changes{}, err
	}
	if err := d.Prepare(ctx, p, opt); err != nil {
		return api.Changes{}, err
	}
	return d.Client.DeployWith(ctx, p.Deployment, api.DeployOptions{DryRun: opt.DryRun, NoDeps: opt.NoDeps})
}

// Prepare gives the agent the images and files that p needs, and pins each image reference in p to a digest.
func (d *Deployer) Prepare(ctx context.Context, p *compose.Project, opt Options) error {
	if err := d.images(ctx, p, opt); err != nil {
		return err
	}
	return d.sendFiles(ctx, p, opt)
}

// adapt prepares a project for Kubernetes, if the cluster runs there.
func (d *Deployer) adapt(ctx context.Context, p *compose.Project, dryRun bool) error {
	if d.Kubernetes == nil {
		return nil
	}
	notes, err := kube.Adapt(p)
	if p.Notes = append(p.Notes, notes...); err != nil || dryRun {
		return err
	}
	in, err := d.Kubernetes()
	if err != nil {
		return err
	}
	return in.Grant(ctx, p.Name)
}

// Arch returns the architecture, as GOARCH, of the node that Client reaches. That node
// refuses images for any other.
func (d *Deployer) Arch(ctx context.Context) (string, error) {
	if d.Local {
		return runtime.GOARCH, nil
	}
	info, err := d.Client.Info(ctx)
	if err != nil {
		return "", err
	}
	nodes, err := d.Client.Nodes(ctx)
	if err != nil {
		return "", fmt.Errorf("get the cluster's architecture: %w", err)
	}
	for _, n := range nodes {
		if n.ID == info.Node && n.Arch != "" {
			return n.Arch, nil
		}
	}
	return runtime.GOARCH, nil // the node has not reported one
}
