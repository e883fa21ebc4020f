package image

import (
	"context"
	"fmt"
	"io"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	v1partial "github.com/google/go-containerregistry/pkg/v1/partial"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Push uploads the image ref to the registry in its name, skipping blobs that the registry has. For
// a multi-platform image it pushes only this platform. It returns ErrNotFound if the store does not
// have the image, ErrInvalid if the name has no registry or the registry rejects the push, and
// ErrUnavailable if the registry is unreachable.
func (s *Store) Push(ctx context.Context, ref string, auth Auth, progress ProgressFunc) error {
	r, digest, rec, err := s.lookup(ref)
	if err != nil {
		return err
	}
	if r.Host() == LocalHost {
		return holdfast.Errorf(holdfast.ErrInvalid, "push %s: its name has no registry: set image: to REGISTRY/NAME:TAG in the Compose file", r)
	}
	defer s.pin(rec.content(digest)...)()
	if err := s.push(ctx, r, rec, auth, &reporter{fn: progress}); err != nil {
		return fmt.Errorf("push %s: %w", r, err)
	}
	return nil
}

func (s *Store) push(ctx context.Context, ref Ref, rec record, auth Auth, report *reporter) error {
	to, err := name.NewTag(registryHost(ref.Host())+"/"+ref.Path()+":"+ref.Tag, nameOptions(ref.Host())...)
	if err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "parse name: %w", err)
	}
	img, err := s.asImage(rec, report)
	if err != nil {
		return err
	}
	err = remote.Write(to, img, remote.WithContext(ctx), remote.WithAuth(auth.authenticator()), remote.WithTransport(s.opt.Transport), remote.WithJobs(s.opt.Parallel))
	if err != nil {
		return remoteError(err)
	}
	report.report(Progress{Step: Done, Text: ref.String()})
	return nil
}

// asImage returns a stored image for the registry library. The caller pins its content.
func (s *Store) asImage(rec record, report *reporter) (v1.Image, error) {
	data, err := s.readBlob(rec.Manifest)
	if err != nil {
		return nil, err
	}
	m, err := parseManifest(data, "")
	if err != nil {
		return nil, err
	}
	return v1partial.CompressedToImage(&stored{s, rec, data, m.mediaType, report})
}

// stored adapts a stored image to the registry client's interface.
type stored struct {
	store     *Store
	rec       record
	manifest  []byte
	mediaType types.MediaType
	report    *reporter
}

func (i *stored) MediaType() (types.MediaType, error) { return i.mediaType, nil }
func (i *stored) RawManifest() ([]byte, error)        { return i.manifest, nil }
func (i *stored) RawConfigFile() ([]byte, error)      { return i.store.readBlob(i.rec.Config) }

func (i *stored) LayerByDigest(h v1.Hash) (v1partial.CompressedLayer, error) {
	for _, l := range i.rec.Layers {
		if l.Digest == h.String() {
			return &storedLayer{i, l}, nil
		}
	}
	return nil, holdfast.Errorf(holdfast.ErrNotFound, "the image has no layer %s", h)
}

type storedLayer struct {
	image *stored
	layer Layer
}

func (l *storedLayer) Digest() (v1.Hash, error) { return v1.NewHash(l.layer.Digest) }
func (l *storedLayer) Size() (int64, error)     { return l.layer.Size, nil }
func (l *storedLayer) MediaType() (types.MediaType, error) {
	return types.MediaType(l.layer.MediaType), nil
}

func (l *storedLayer) Compressed() (io.ReadCloser, error) {
	f, err := l.image.store.openBlob(l.layer.Digest)
	if err != nil {
		return nil, err
	}
	sent := l.image.report.reader(f, Progress{Step: Uploading, Layer: l.layer.Digest, Total: l.layer.Size})
	return struct {
		io.Reader
		io.Closer
	}{sent, f}, nil
}
