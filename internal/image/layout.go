package image

import (
	"context"
	"fmt"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Annotations that name the images in an archive.
const (
	annotationName     = "io.containerd.image.name"
	annotationRefName  = "org.opencontainers.image.ref.name"
	layoutVersion      = `{"imageLayoutVersion":"1.0.0"}`
	layoutBlobs        = "blobs/sha256/"
	layoutIndex        = "index.json"
	layoutVersionName  = "oci-layout"
	savedManifestsName = "manifest.json"
)

// importLayout imports the images of an OCI image layout.
func (s *Store) importLayout(ctx context.Context, a *archive, ref Ref, report *reporter) (Image, error) {
	var index v1.IndexManifest
	if err := a.decode(layoutIndex, &index); err != nil {
		return Image{}, err
	}
	if err := checkDescriptors(index.Manifests); err != nil {
		return Image{}, holdfast.Errorf(holdfast.ErrInvalid, "%s: %w", layoutIndex, err)
	}
	tops := index.Manifests
	if ref.Repo != "" && len(tops) > 1 { // several platforms of one image, or several images
		d, err := choose(&index, s.opt.Platform)
		if err != nil {
			return Image{}, err
		}
		tops = []v1.Descriptor{d}
	}
	var first Image
	for _, top := range tops {
		refs, err := archiveRefs(ref, layoutNames(top))
		if err != nil {
			return Image{}, err
		}
		img, err := s.importLayoutOne(ctx, a, refs[0], top.Digest.String(), report)
		if err != nil {
			return Image{}, err
		}
		report.report(Progress{Step: Done, Text: img.Ref})
		if first.Ref == "" {
			first = img
		}
	}
	if first.Ref == "" {
		return Image{}, holdfast.Errorf(holdfast.ErrInvalid, "archive has no images")
	}
	return first, nil
}

func layoutNames(d v1.Descriptor) []string {
	for _, key := range []string{annotationName, annotationRefName} {
		if name := d.Annotations[key]; name != "" {
			return []string{name}
		}
	}
	return nil
}

func (s *Store) importLayoutOne(ctx context.Context, a *archive, ref Ref, top string, report *reporter) (Image, error) {
	m, err := a.manifest(top)
	if err != nil {
		return Image{}, err
	}
	_, rec, err := s.platformImage(top, m, a.manifest)
	if err != nil {
		return Image{}, err
	}
	return s.withBlobs(rec.content(top), func() (Image, error) {
		if err := s.storeFiles(a, rec.content(top)); err != nil {
			return Image{}, err
		}
		return s.assemble(ctx, ref, top, report)
	})
}

func (a *archive) manifest(digest string) (manifest, error) {
	f, err := a.find(layoutBlobs + mustHash(digest).Hex)
	if err != nil {
		return manifest{}, err
	}
	data, err := f.read()
	if err != nil {
		return manifest{}, err
	}
	m, err := parseManifest(data, "")
	if err != nil {
		return manifest{}, fmt.Errorf("%s: %w", digest, err)
	}
	return m, nil
}

// storeFiles moves blobs from the archive into the store. The archive may omit a blob that the
// store already has.
func (s *Store) storeFiles(a *archive, digests []string) error {
	for _, d := range digests {
		f, err := a.find(layoutBlobs + mustHash(d).Hex)
		if err != nil {
			if s.hasBlob(d) {
				continue
			}
			return err
		}
		if err := s.storeFile(f); err != nil {
			return err
		}
	}
	return nil
}
