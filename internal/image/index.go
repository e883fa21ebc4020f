package image

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const indexFile = "index.json"

// index is the store's metadata. It is small, so each change rewrites the whole file.
type index struct {
	Images map[string]record `json:"images"` // by the digest that references resolve to
	Refs   map[string]target `json:"refs"`   // by Ref.String
}

// target is what a reference resolves to.
type target struct {
	Digest string    `json:"digest"`
	Pulled time.Time `json:"pulled"`
}

// record describes one image whose blobs are all in the store.
type record struct {
	Manifest     string  `json:"manifest"` // the image's digest, or that of this platform's manifest in its index
	Config       string  `json:"config"`
	Layers       []Layer `json:"layers"`
	Rootfs       string  `json:"rootfs"`
	RootfsBytes  int64   `json:"rootfsBytes"`
	ContentBytes int64   `json:"contentBytes"`
	// Imported reports that the image was imported, pushed or tagged, here or on the node it was
	// pulled from. It may not exist in any registry.
	Imported bool `json:"brought,omitempty"`
}

// content returns the digests of all of the image's blobs.
func (r record) content(digest string) []string {
	all := []string{digest, r.Manifest, r.Config}
	for _, l := range r.Layers {
		all = append(all, l.Digest)
	}
	return all
}

func readIndex(path string) (index, error) {
	idx := index{Images: map[string]record{}, Refs: map[string]target{}}
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return idx, nil
	}
	if err != nil {
		return idx, fmt.Errorf("read index: %w", err)
	}
	if err := json.Unmarshal(data, &idx); err != nil {
		return idx, fmt.Errorf("read index: %w", err)
	}
	return idx, nil
}

// put adds rec as the image digest under ref. A reference with a digest is recorded only if no tag
// of its repository names the image, and never moves a tag.
func (idx *index) put(ref Ref, digest string, rec record, now time.Time) {
	idx.Images[digest] = rec
	if ref.Repo == "" {
		return
	}
	if ref.Digest == "" {
		idx.Refs[ref.String()] = target{digest, now}
		return
	}
	for name, to := range idx.Refs {
		if to.Digest == digest && strings.HasPrefix(name, ref.Repo+":") {
			return
		}
	}
	idx.Refs[ref.String()] = target{digest, now}
}

func (idx index) clone() index {
	return index{Images: maps.Clone(idx.Images), Refs: maps.Clone(idx.Refs)}
}

// change applies fn to the index and makes the result durable. After an error other than durable.ErrNotSynced nothing has changed.
func (s *Store) change(fn func(*index) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := s.idx.clone()
	if err := fn(&next); err != nil {
		return err
	}
	data, err := json.Marshal(next)
	if err != nil {
		return fmt.Errorf("write index: %w", err)
	}
	err = durable.Write(s.path(indexFile), data)
	if err == nil || errors.Is(err, durable.ErrNotSynced) { // the file was replaced, so the caller's cleanup must not delete blobs that it references
		s.idx = next
	}
	if err != nil {
		return fmt.Errorf("write index: %w", err)
	}
	return nil
}

// lookup parses ref and finds its image.
func (s *Store) lookup(ref string) (r Ref, digest string, rec record, err error) {
	if r, err = ParseRef(ref); err == nil {
		digest, rec, err = s.find(r)
	}
	return r, digest, rec, err
}

// find returns the image that ref names: by digest if it has one, otherwise by tag.
func (s *Store) find(ref Ref) (string, record, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	digest := ref.Digest
	if digest == "" {
		digest = s.idx.Refs[ref.String()].Digest
	}
	r, ok := s.idx.Images[digest]
	if !ok {
		return "", record{}, holdfast.Errorf(holdfast.ErrNotFound, "image %s is not in the store", ref)
	}
	return digest, r, nil
}
