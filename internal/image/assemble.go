package image

import (
	"context"
	"fmt"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// assemble unpacks the image with the given digest and adds it to the index under ref. Its blobs
// must already be in the store.
func (s *Store) assemble(ctx context.Context, ref Ref, digest string, report *reporter) (Image, error) {
	top, err := s.storedManifest(digest)
	if err != nil {
		return Image{}, err
	}
	m, rec, err := s.platformImage(digest, top, s.storedManifest)
	if err != nil {
		return Image{}, err
	}
	rec.Imported = true
	release := s.pin(rec.content(digest)...)
	defer release()
	for _, d := range rec.content(digest) {
		if !s.hasBlob(d) {
			return Image{}, holdfast.Errorf(holdfast.ErrInvalid, "image %s needs %s, which is missing", digest, d)
		}
	}
	data, err := s.readBlob(rec.Config)
	if err != nil {
		return Image{}, err
	}
	cfg, err := s.parseConfig(data, m)
	if err != nil {
		return Image{}, err
	}
	defer s.pin(s.rootfsName(cfg.RootFS.DiffIDs))()
	u := unpacking{layers: rec.Layers, diffIDs: cfg.RootFS.DiffIDs, ready: allReady, report: report}
	if rec.Rootfs, rec.RootfsBytes, err = s.unpack(ctx, u); err != nil {
		return Image{}, err
	}
	return s.add(ctx, ref, digest, rec)
}

func (s *Store) storedManifest(digest string) (manifest, error) {
	data, err := s.readBlob(digest)
	if err != nil {
		return manifest{}, err
	}
	m, err := parseManifest(data, "")
	if err != nil {
		return manifest{}, fmt.Errorf("%s: %w", digest, err)
	}
	return m, nil
}
