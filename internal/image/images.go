package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Get returns the image that ref names, without pulling. It returns ErrNotFound if the store does
// not have it.
func (s *Store) Get(ctx context.Context, ref string) (Image, error) {
	r, digest, rec, err := s.lookup(ref)
	if err != nil {
		return Image{}, err
	}
	defer s.pin(append(rec.content(digest), rec.Rootfs)...)()
	return s.describe(ctx, r, digest, rec)
}

// Has reports whether the store has the image that ref names. It reads no files.
func (s *Store) Has(ref string) bool {
	_, _, _, err := s.lookup(ref)
	return err == nil
}

// describe converts a record to an Image. The caller must have pinned its content. The root file
// system is unpacked again if it is missing, as when a kernel change requires the other format.
func (s *Store) describe(ctx context.Context, ref Ref, digest string, rec record) (Image, error) {
	var cfg v1.ConfigFile
	if err := s.decodeBlob(rec.Config, &cfg); err != nil {
		return Image{}, err
	}
	rootfs := s.rootfsName(cfg.RootFS.DiffIDs)
	if _, err := os.Lstat(s.path(rootfsDir, rootfs)); err != nil || rootfs != rec.Rootfs {
		if rec, err = s.unpackAgain(ctx, digest, rec, cfg.RootFS.DiffIDs); err != nil {
			return Image{}, fmt.Errorf("image %s: %w", ref, err)
		}
	}
	img := s.imageOf(ref.String(), digest, rec)
	img.Config, img.Created, img.Pulled = cfg, cfg.Created.Time, s.pulled(ref)
	var err error
	img.Architectures, err = s.architectures(digest, rec)
	return img, err
}

// architectures lists those for which a stored image can be pulled. Only a registry has the other entries of an index.
func (s *Store) architectures(digest string, rec record) ([]string, error) {
	all := []string{s.opt.Platform.Architecture}
	if digest == rec.Manifest || rec.Imported {
		return all, nil
	}
	var index v1.IndexManifest
	if err := s.decodeBlob(digest, &index); err != nil {
		return nil, err
	}
	for _, d := range index.Manifests {
		if d.Platform != nil && d.Platform.OS == s.opt.Platform.OS {
			all = append(all, d.Platform.Architecture)
		}
	}
	slices.Sort(all)
	return slices.Compact(all), nil
}

func (s *Store) unpackAgain(ctx context.Context, digest string, rec record, diffIDs []v1.Hash) (record, error) {
	release := s.pin(s.rootfsName(diffIDs))
	defer release()
	u := unpacking{layers: rec.Layers, diffIDs: diffIDs, ready: allReady}
	name, size, err := s.unpack(ctx, u)
	if err != nil {
		return rec, s.explainFull(err)
	}
	rec.Rootfs, rec.RootfsBytes = name, size
	return rec, s.change(func(idx *index) error {
		if _, ok := idx.Images[digest]; ok {
			idx.Images[digest] = rec
		}
		return nil
	})
}

// List returns one Image for each reference and one with an empty Ref for each untagged image. They
// are sorted by Ref, then Digest.
func (s *Store) List(ctx context.Context) ([]Image, error) {
	s.mu.Lock()
	idx := s.idx.clone()
	s.mu.Unlock()
	var images []Image
	named := map[string]bool{}
	for ref, to := range idx.Refs {
		named[to.Digest] = true
		img := s.imageOf(ref, to.Digest, idx.Images[to.Digest])
		img.Pulled = to.Pulled
		images = append(images, img)
	}
	for digest, rec := range idx.Images {
		if !named[digest] {
			images = append(images, s.imageOf("", digest, rec))
		}
	}
	for i := range images {
		img := &images[i]
		err := s.decodeBlob(idx.Images[img.Digest].Config, &img.Config)
		if err != nil && !errors.Is(err, holdfast.ErrNotFound) { // it may have been removed since the index was read
			return nil, err
		}
		img.Created = img.Config.Created.Time
	}
	slices.SortFunc(images, func(a, b Image) int { return cmp.Or(cmp.Compare(a.Ref, b.Ref), cmp.Compare(a.Digest, b.Digest)) })
	return images, ctx.Err()
}

// imageOf returns the parts of an Image that its record has.
func (s *Store) imageOf(ref, digest string, rec record) Image {
	img := Image{
		Ref: ref, Digest: digest, Manifest: rec.Manifest, Layers: rec.Layers,
		Size: rec.ContentBytes + rec.RootfsBytes, Imported: rec.Imported,
	}
	if s.plain {
		img.Dirs = []string{s.path(rootfsDir, rec.Rootfs)}
	} else {
		img.EROFS = s.path(rootfsDir, rec.Rootfs)
	}
	return img
}

// Tag adds the name newRef to the image that ref names. An image that had this name loses it.
func (s *Store) Tag(_ context.Context, ref, newRef string) error {
	from, err := ParseRef(ref)
	if err != nil {
		return err
	}
	to, err := ParseRef(newRef)
	if err != nil {
		return err
	}
	if to.Digest != "" {
		return holdfast.Errorf(holdfast.ErrInvalid, "tag %s: a tag cannot contain a digest", newRef)
	}
	digest, _, err := s.find(from)
	if err != nil {
		return err
	}
	return s.change(func(idx *index) error {
		rec, ok := idx.Images[digest]
		if !ok {
			return holdfast.Errorf(holdfast.ErrNotFound, "image %s is not in the store", from)
		}
		rec.Imported = true
		idx.Images[digest] = rec
		idx.Refs[to.String()] = target{Digest: digest, Pulled: s.opt.Now()}
		return nil
	})
}

// Remove removes the tag ref. If ref has a digest, it removes the image and all of its tags. The
// next Prune frees the space. Remove returns ErrNotFound if there is no such image and ErrConflict
// if the image is in use.
func (s *Store) Remove(_ context.Context, ref string) error {
	r, digest, _, err := s.lookup(ref)
	if err != nil {
		return err
	}
	return s.change(func(idx *index) error {
		if r.Digest == "" {
			delete(idx.Refs, r.String())
			return nil
		}
		if s.leases[digest] > 0 {
			return holdfast.Errorf(holdfast.ErrConflict, "remove image %s: it is in use", r)
		}
		for _, name := range refsTo(*idx, digest) {
			delete(idx.Refs, name)
		}
		delete(idx.Images, digest)
		return nil
	})
}

// refsTo returns the names of the image digest, sorted.
func refsTo(idx index, digest string) []string {
	var names []string
	for name, to := range idx.Refs {
		if to.Digest == digest {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// namesOf returns the names of the image digest, sorted.
func (s *Store) namesOf(digest string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return refsTo(s.idx, digest)
}

func (s *Store) pulled(ref Ref) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.idx.Refs[ref.String()].Pulled
}

// add adds an image to the index and returns it. The caller must have stored and pinned its blobs
// and root file system.
func (s *Store) add(ctx context.Context, ref Ref, digest string, rec record) (Image, error) {
	size := int64(0)
	for _, d := range slices.Compact(slices.Sorted(slices.Values(rec.content(digest)))) {
		n, err := diskBytes(s.blobPath(d))
		if err != nil {
			return Image{}, fmt.Errorf("add image %s: %w", ref, err)
		}
		size += n
	}
	rec.ContentBytes = size
	if err := s.syncBlobs(); err != nil {
		return Image{}, err
	}
	err := s.change(func(idx *index) error {
		idx.put(ref, digest, rec, s.opt.Now())
		return nil
	})
	if err != nil {
		return Image{}, err
	}
	return s.describe(ctx, ref, digest, rec)
}
