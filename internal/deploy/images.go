package deploy

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// parallelImages is the default of Deployer.Parallel. Builds use all cores by themselves.
const parallelImages = 4

// images builds or pulls the images of p's services, hooks and mounts, and pins each reference to a digest. Equal images are
// fetched once.
func (d *Deployer) images(ctx context.Context, p *compose.Project, opt Options) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var wg sync.WaitGroup
	slots := make(chan struct{}, cmp.Or(max(d.Parallel, 0), parallelImages))
	needs := imageNeeds(p)
	for _, key := range slices.Sorted(maps.Keys(needs)) {
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			if ctx.Err() != nil {
				return
			}
			pinned, err := d.image(ctx, p, needs[key], opt)
			if err != nil {
				cancel(err)
				return
			}
			for _, ref := range needs[key].refs {
				*ref = pinned
			}
		})
	}
	wg.Wait()
	return context.Cause(ctx)
}

// need is one image that services need.
type need struct {
	service string // the first that needs it
	policy  string
	source  *holdfast.ImageSource // nil: from a registry
	ref     string
	refs    []*string // where its reference stands in the deployment
}

// imageNeeds lists the images of a deployment by what tells them apart. A hook or mount that names the image of a
// service that is built means that one.
func imageNeeds(p *compose.Project) map[string]*need {
	needs := map[string]*need{}
	built := map[string]string{} // reference in the file → key
	specs := p.Deployment.Services
	for i := range specs {
		if src, ok := p.Sources[specs[i].Name]; ok {
			key := sourceKey(src)
			if needs[key] == nil {
				needs[key] = &need{service: specs[i].Name, source: &src}
			}
			built[specs[i].Image] = key
		}
	}
	for i := range specs {
		for j, ref := range specs[i].ImageRefs() {
			key := *ref
			if src, ok := p.Sources[specs[i].Name]; ok && j == 0 {
				key = sourceKey(src)
			} else if b := built[*ref]; b != "" {
				key = b
			}
			if needs[key] == nil {
				needs[key] = &need{service: specs[i].Name, policy: specs[i].PullPolicy, ref: *ref}
			}
			needs[key].refs = append(needs[key].refs, ref)
		}
	}
	return needs
}

// sourceKey is the same for services whose images are made in the same way and have the same name.
func sourceKey(src holdfast.ImageSource) string {
	text, err := json.Marshal(src)
	if err != nil {
		panic(err) // it is plain data
	}
	return "source " + src.Ref + " " + string(text)
}

// image gets one image and returns its pinned reference.
func (d *Deployer) image(ctx context.Context, p *compose.Project, n *need, opt Options) (string, error) {
	if n.source != nil && !opt.NoBuild {
		return d.Build(ctx, n.service, *n.source, opt)
	}
	if n.source != nil {
		img, err := d.kept(ctx, n.source.Name, opt)
		if errors.Is(err, holdfast.ErrNotFound) {
			err = holdfast.Errorf(holdfast.ErrNotFound, "service %s: its image has not been built yet: leave out --no-build", n.service)
		}
		return pinned(n.source.Name, img), err
	}
	if opt.DryRun || n.policy == "never" {
		return n.ref, nil // nothing to pull; the server resolves it
	}
	return d.pullImage(ctx, n)
}

// pinned names img by digest under the name that the user gave it.
func pinned(ref string, img api.Image) string {
	if img.Digest == "" || strings.Contains(ref, "@") {
		return ref
	}
	return ref + "@" + img.Digest
}

// kept is an image that the agent has; unless nothing is to be deployed it is held until a release names it.
func (d *Deployer) kept(ctx context.Context, ref string, opt Options) (api.Image, error) {
	if opt.DryRun {
		return d.Client.Image(ctx, ref)
	}
	return d.Client.Pull(ctx, ref, api.PullOptions{Policy: "never", Hold: true}, func(api.PullProgress) {})
}

// RegistryImages returns the references of p's images that come from registries.
func RegistryImages(p *compose.Project) (refs []string) {
	needs := imageNeeds(p)
	for _, key := range slices.Sorted(maps.Keys(needs)) {
		if needs[key].source == nil {
			refs = append(refs, needs[key].ref)
		}
	}
	return refs
}
