package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// resolveImages pins every image reference in d to a digest, and applies each service image's HEALTHCHECK and VOLUME settings.
// It records the architectures that can run each service.
// It pulls as the service's pull policy requires. A dry run pulls nothing, and leaves references to missing images as they are.
func (s *Server) resolveImages(ctx context.Context, d *holdfast.Deployment, dryRun bool) error {
	resolved := map[string]api.Image{} // a tag must resolve to one digest in the whole deployment
	for i := range d.Services {
		spec := &d.Services[i]
		spec.Architectures = nil
		for _, ref := range spec.ImageRefs() {
			img, ok := resolved[*ref]
			if !ok {
				var err error
				if img, err = s.resolveImage(ctx, *ref, spec.PullPolicy, dryRun); err != nil {
					return fmt.Errorf("service %s: %w", spec.Name, err)
				}
				resolved[*ref] = img
			}
			if img.Digest != "" && !strings.Contains(*ref, "@") {
				*ref += "@" + img.Digest
			}
			spec.Architectures = commonArchitectures(spec.Architectures, img.Architectures)
			if ref == &spec.Image {
				spec.ImageVolumes = img.Volumes
				inheritHealth(spec, img.Health)
				if err := describeDatabase(spec, img); err != nil {
					return fmt.Errorf("service %s: %w", spec.Name, err)
				}
			}
		}
	}
	return nil
}

// commonArchitectures intersects two lists, of which an empty one means unknown. Known lists all contain this node's architecture.
func commonArchitectures(a, b []string) []string {
	if len(a) == 0 {
		return b
	}
	return slices.DeleteFunc(slices.Clone(a), func(arch string) bool { return len(b) > 0 && !slices.Contains(b, arch) })
}

// resolveImage returns the image that ref names. In a dry run it returns the zero Image if the node does not have it.
// A pulled image is protected from garbage collection until the deployment commits.
func (s *Server) resolveImage(ctx context.Context, ref, policy string, dryRun bool) (api.Image, error) {
	if dryRun || strings.Contains(ref, "@") { // a digest's content cannot change, so the pull policy does not apply
		img, err := s.cfg.Images.Get(ctx, ref)
		if !errors.Is(err, holdfast.ErrNotFound) {
			return img, err
		}
		if dryRun {
			return api.Image{}, nil
		}
	}
	return s.cfg.Images.Pull(ctx, ref, api.PullOptions{Policy: policy, Hold: true}, func(api.PullProgress) {})
}

// keepImageName keeps the deployed reference if spec names the same digest differently, so that a new tag alone causes no rollout.
func keepImageName(snap *store.Snapshot, app string, spec *holdfast.Spec) {
	svc, ok := snap.Services.Get(store.ServiceKey(app, spec.Name))
	if !ok {
		return
	}
	if rel, ok := snap.ReleaseOf(svc); ok {
		if _, digest, pinned := strings.Cut(rel.Spec.Image, "@"); pinned && strings.HasSuffix(spec.Image, "@"+digest) {
			spec.Image = rel.Spec.Image
		}
	}
}

// inheritHealth applies the image's health check to a service that defines none, or that overrides only its timing. Jobs do
// not inherit it, because their exit code decides their success.
func inheritHealth(spec *holdfast.Spec, image holdfast.Health) {
	h := &spec.Health
	none := *h == holdfast.Health{}
	if !none && !timingOnly(h.Readiness) && !timingOnly(h.Liveness) || none && spec.Mode == holdfast.Job {
		return
	}
	if none {
		*h = image
	}
	h.Readiness, h.Liveness = mergeProbe(h.Readiness, image.Readiness), mergeProbe(h.Liveness, image.Liveness)
	if p := h.Readiness; p != nil {
		need := p.StartPeriod + holdfast.Duration(p.Retries)*p.Interval
		spec.Update.Deadline, spec.Rollback.Deadline = max(spec.Update.Deadline, need), max(spec.Rollback.Deadline, need)
	}
}

// timingOnly reports whether p sets only timing, and leaves the check itself to the image.
func timingOnly(p *holdfast.Probe) bool {
	return p != nil && p.HTTP == nil && p.TCP == 0 && len(p.Exec) == 0
}

// mergeProbe fills the unset fields of a timing-only probe from the image's probe. It returns nil if the image has no
// probe to adjust.
func mergeProbe(p, image *holdfast.Probe) *holdfast.Probe {
	switch {
	case !timingOnly(p):
		return p
	case image == nil:
		return nil
	}
	out := *image
	out.Interval, out.Timeout = cmp.Or(p.Interval, out.Interval), cmp.Or(p.Timeout, out.Timeout)
	out.StartPeriod, out.StartInterval = cmp.Or(p.StartPeriod, out.StartPeriod), cmp.Or(p.StartInterval, out.StartInterval)
	out.Retries = cmp.Or(p.Retries, out.Retries)
	return &out
}

// imagesOf lists all images that a deployment names.
func imagesOf(d holdfast.Deployment) []string {
	var refs []string
	for i := range d.Services {
		for _, ref := range d.Services[i].ImageRefs() {
			refs = append(refs, *ref)
		}
	}
	return refs
}
