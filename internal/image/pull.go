package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// PullOptions configures Pull.
type PullOptions struct {
	Policy string // see Spec.PullPolicy; "" means "missing"
	Auth   Auth
	// Login, if set, replaces Auth. It is called only when the registry is needed.
	Login    func(context.Context) (Auth, error)
	Progress ProgressFunc // may be nil
	Peers    []Peer       // tried first if the reference has a digest
}

// Pull pulls the image ref if the policy requires it, and returns the image. It returns ErrNotFound
// if the image does not exist, ErrInvalid on a digest mismatch or if the registry rejects the
// request, ErrUnsupported if the image is for another platform, and ErrUnavailable if the registry
// is unreachable. Partial downloads are kept for the next pull to resume. A failed pull adds no
// image.
func (s *Store) Pull(ctx context.Context, ref string, opt PullOptions) (Image, error) {
	r, err := ParseRef(ref)
	if err != nil {
		return Image{}, err
	}
	report := &reporter{fn: opt.Progress}
	unlock, err := s.locks.lock(ctx, "pull "+r.String(), func() { report.report(Progress{Step: Waiting, Text: r.String()}) })
	if err != nil {
		return Image{}, err
	}
	defer unlock()
	img, need, err := s.local(ctx, r, opt)
	if err != nil || !need {
		return img, err
	}
	img, err = s.pullFrom(ctx, s.sources(ctx, r, opt), r, report)
	if err != nil {
		return Image{}, fmt.Errorf("pull %s: %w", r, s.explainFull(err))
	}
	report.report(Progress{Step: Done, Text: r.String()})
	return img, nil
}

// local returns the image if the store has it and it need not be pulled.
func (s *Store) local(ctx context.Context, ref Ref, opt PullOptions) (img Image, need bool, err error) {
	digest, rec, err := s.find(ref)
	has := err == nil
	need, err = needsPull(opt.Policy, has, s.pulled(ref), s.opt.Now())
	if err != nil {
		return Image{}, false, err
	}
	if has && ref.Digest != "" { // its content cannot change
		need = false
	}
	if need && opt.Policy == neverPull && (ref.Digest == "" || len(opt.Peers) == 0) {
		return Image{}, false, holdfast.Errorf(holdfast.ErrNotFound, "image %s is not in the store, and its pull policy is never", ref)
	}
	if need {
		return Image{}, true, nil
	}
	defer s.pin(append(rec.content(digest), rec.Rootfs)...)()
	img, err = s.describe(ctx, ref, digest, rec)
	return img, false, err
}

// pullFrom pulls the missing parts of an image, each from the first source that has it.
func (s *Store) pullFrom(ctx context.Context, src *sources, ref Ref, report *reporter) (Image, error) {
	p := &pull{store: s, src: src, report: report}
	if err := src.try(ctx, 0, func(repo *repository) error {
		report.report(Progress{Step: Resolving, Text: repo.name})
		p.repo = repo
		return s.unlessStalled(ctx, repo.name, func(ctx context.Context) error { return p.resolve(ctx, ref) })
	}); err != nil {
		return Image{}, err
	}
	release := s.pin(append(p.rec.content(p.digest), s.rootfsName(p.config.RootFS.DiffIDs))...)
	var img Image
	err := p.fetch(ctx)
	if err == nil {
		img, err = s.add(ctx, ref, p.digest, p.rec)
	}
	release()
	if isFull(err) {
		err = errors.Join(err, s.removeUnreferenced(p.rec.content(p.digest)), s.dropPartials(p.rec.Layers))
	}
	return img, err
}

// unlessStalled gives a few small requests to source the time Options.Stall, so that a source that hangs does not block the pull.
func (s *Store) unlessStalled(ctx context.Context, source string, requests func(context.Context) error) error {
	limited, cancel := context.WithTimeout(ctx, s.opt.Stall)
	defer cancel()
	err := requests(limited)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		return holdfast.Errorf(holdfast.ErrUnavailable, "%s did not respond within %v", source, s.opt.Stall)
	}
	return err
}

// LocalHost is the placeholder registry in the names of locally built images. No such host exists.
const LocalHost = "holdfast.local"

// registryHost returns the host to contact for a registry name.
func registryHost(host string) string {
	if host == "docker.io" {
		return "index.docker.io"
	}
	return host
}

// pull is an image pull in progress.
type pull struct {
	store  *Store
	src    *sources
	repo   *repository // the source that resolved the reference
	report *reporter

	digest    string   // what the reference resolves to
	documents [][]byte // index, manifest and config
	manifest  *v1.Manifest
	config    *v1.ConfigFile
	rec       record
}

// resolve fetches and verifies everything except the layers.
func (p *pull) resolve(ctx context.Context, ref Ref) error {
	data, top, err := p.repo.manifest(ctx, cmp.Or(ref.Digest, ref.Tag), ref.Digest)
	if err != nil {
		return err
	}
	p.digest, p.documents = digestOf(data), [][]byte{data}
	p.manifest, p.rec, err = p.store.platformImage(p.digest, top, func(digest string) (manifest, error) {
		data, m, err := p.repo.manifest(ctx, digest, digest)
		p.documents = append(p.documents, data)
		return m, err
	})
	if err != nil {
		return err
	}
	p.rec.Imported = top.imported
	return p.resolveConfig(ctx)
}

func (p *pull) resolveConfig(ctx context.Context) error {
	resp, err := p.repo.get(ctx, "/blobs/"+p.rec.Config, nil)
	if err != nil {
		return fmt.Errorf("fetch image config: %w", err)
	}
	defer resp.Body.Close()
	data, err := readSmall(resp.Body)
	if err != nil {
		return fmt.Errorf("fetch image config: %w", remoteError(err))
	}
	if got := digestOf(data); got != p.rec.Config {
		return holdfast.Errorf(holdfast.ErrInvalid, "image config %s has digest %s (%d of %d bytes)", p.rec.Config, got, len(data), p.manifest.Config.Size)
	}
	p.documents = append(p.documents, data)
	p.config, err = p.store.parseConfig(data, p.manifest)
	return err
}

// fetch downloads the layers concurrently, and unpacks each as soon as it and all lower layers have
// arrived.
func (p *pull) fetch(ctx context.Context) error {
	for _, data := range p.documents {
		if _, err := p.store.putBytes(ctx, data); err != nil {
			return err
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	slots := make(chan struct{}, p.store.opt.Parallel)
	there := make([]chan struct{}, len(p.rec.Layers))
	for i, l := range p.rec.Layers {
		there[i] = make(chan struct{})
		g.Go(func() error {
			select {
			case slots <- struct{}{}:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
			defer func() { <-slots }()
			err := p.src.try(ctx, i, func(repo *repository) error { return p.store.download(ctx, repo, l, p.report) })
			if err != nil {
				return fmt.Errorf("layer %d of %d (%s): %w", i+1, len(p.rec.Layers), l.Digest, err)
			}
			close(there[i])
			return nil
		})
	}
	g.Go(func() (err error) {
		u := unpacking{layers: p.rec.Layers, diffIDs: p.config.RootFS.DiffIDs, report: p.report}
		u.ready = func(ctx context.Context, i int) error {
			select {
			case <-there[i]:
				return nil
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		p.rec.Rootfs, p.rec.RootfsBytes, err = p.store.unpack(ctx, u)
		return err
	})
	return g.Wait()
}
