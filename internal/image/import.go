package image

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"regexp"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/klauspost/compress/zstd"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Import reads images from a tar stream, optionally compressed with gzip or zstd. The first entry
// determines the format: `docker save` output, an OCI image layout, or a root file system. ref
// names the image. If it is empty, all images in the archive are imported under their own names.
// Import reports each image as Done and returns the first.
//
// Import returns ErrInvalid for an unknown format or a digest mismatch. In those cases, and on a
// full disk, it leaves nothing of the image behind.
func (s *Store) Import(ctx context.Context, r io.Reader, ref string, progress ProgressFunc) (Image, error) {
	var parsed Ref
	if ref != "" {
		var err error
		if parsed, err = ParseRef(ref); err != nil {
			return Image{}, err
		}
		if parsed.Digest != "" {
			return Image{}, holdfast.Errorf(holdfast.ErrInvalid, "import as %s: a tag cannot contain a digest", ref)
		}
	}
	report := &reporter{fn: progress}
	img, err := s.importStream(ctx, r, parsed, report)
	if err != nil {
		return Image{}, fmt.Errorf("import image %s: %w", ref, s.explainFull(err))
	}
	return img, nil
}

func (s *Store) importStream(ctx context.Context, r io.Reader, ref Ref, report *reporter) (Image, error) {
	counted := report.reader(&ctxReader{ctx, r}, Progress{Step: Importing})
	zr, err := decompress(counted)
	if err != nil {
		return Image{}, err
	}
	defer zr.Close()
	var head bytes.Buffer
	kind, err := detectTar(io.TeeReader(zr, &head))
	if err != nil {
		return Image{}, err
	}
	stream := io.MultiReader(&head, zr)
	if kind == RootfsTar {
		return s.importRootfs(ctx, stream, ref, report)
	}
	return s.importArchive(ctx, stream, ref, report)
}

// TarKind is the format of an importable tar.
type TarKind string

// Kinds of tar.
const (
	ArchiveTar TarKind = "archive" // docker save output or an OCI layout
	RootfsTar  TarKind = "rootfs"
)

// Detect reads the beginning of r, which may be compressed, and returns its format. It returns
// ErrInvalid if r is not a tar.
func Detect(r io.Reader) (TarKind, error) {
	zr, err := decompress(r)
	if err != nil {
		return "", err
	}
	defer zr.Close()
	return detectTar(zr)
}

func detectTar(r io.Reader) (TarKind, error) {
	first, err := tar.NewReader(r).Next()
	if err != nil {
		return "", holdfast.Errorf(holdfast.ErrInvalid, "it is not a tar archive: %w", err)
	}
	if isArchiveEntry(cleanEntry(first.Name)) {
		return ArchiveTar, nil
	}
	return RootfsTar, nil
}

var archiveEntry = regexp.MustCompile(`^(oci-layout|(index|manifest|config)\.json|repositories|blobs(/.*)?|layer\.tar(\.gz|\.zst)?|` +
	`(sha256:)?[0-9a-f]{64}(\.json|\.tar|\.tar\.(gz|zst)|/(VERSION|json|layer\.tar))?)$`)

// isArchiveEntry reports whether a tar with an entry of this name is an archive of images, not a root file system.
func isArchiveEntry(name string) bool { return archiveEntry.MatchString(name) }

func cleanEntry(name string) string { return strings.TrimPrefix(path.Clean("/"+name), "/") }

// importRootfs imports a root file system tar as a single-layer image with an empty config.
func (s *Store) importRootfs(ctx context.Context, r io.Reader, ref Ref, report *reporter) (Image, error) {
	if ref.Repo == "" {
		return Image{}, holdfast.Errorf(holdfast.ErrInvalid, "a root file system needs a name to be imported under")
	}
	pr, pw := io.Pipe()
	diffID := sha256.New()
	go func() { pw.CloseWithError(compress(pw, io.TeeReader(r, diffID))) }()
	digest, size, err := s.putBlob(ctx, pr)
	pr.CloseWithError(err)
	if err != nil {
		return Image{}, asInvalidInput(err)
	}
	cfg := v1.ConfigFile{
		OS: s.opt.Platform.OS, Architecture: s.opt.Platform.Architecture,
		RootFS:  v1.RootFS{Type: "layers", DiffIDs: []v1.Hash{{Algorithm: "sha256", Hex: hex.EncodeToString(diffID.Sum(nil))}}},
		History: []v1.History{{CreatedBy: "holdfast image import"}}, // buildah needs one entry per layer in a base image
	}
	layer := v1.Descriptor{MediaType: types.OCILayerZStd, Size: size, Digest: mustHash(digest)}
	img, err := s.withBlobs([]string{digest}, func() (Image, error) { return s.importImage(ctx, ref, cfg, layer, report) })
	if err == nil {
		report.report(Progress{Step: Done, Text: img.Ref})
	}
	return img, err
}

// withBlobs pins digests while add runs. If add fails, it removes those that nothing references.
func (s *Store) withBlobs(digests []string, add func() (Image, error)) (Image, error) {
	release := s.pin(digests...)
	img, err := add()
	release()
	if err != nil {
		return Image{}, errors.Join(err, s.removeUnreferenced(digests))
	}
	return img, nil
}

// importImage writes a config and manifest for a stored layer, and adds the image.
func (s *Store) importImage(ctx context.Context, ref Ref, cfg v1.ConfigFile, layer v1.Descriptor, report *reporter) (Image, error) {
	config, err := s.putJSON(ctx, types.OCIConfigJSON, cfg)
	if err != nil {
		return Image{}, err
	}
	return s.withBlobs([]string{config.Digest.String()}, func() (Image, error) {
		return s.importManifest(ctx, ref, config, []v1.Descriptor{layer}, report)
	})
}

func (s *Store) importManifest(ctx context.Context, ref Ref, config v1.Descriptor, layers []v1.Descriptor, report *reporter) (Image, error) {
	m, err := s.putJSON(ctx, types.OCIManifestSchema1, v1.Manifest{SchemaVersion: 2, MediaType: types.OCIManifestSchema1, Config: config, Layers: layers})
	if err != nil {
		return Image{}, err
	}
	digest := m.Digest.String()
	return s.withBlobs([]string{digest}, func() (Image, error) { return s.assemble(ctx, ref, digest, report) })
}

// putJSON stores v as a blob.
func (s *Store) putJSON(ctx context.Context, mediaType types.MediaType, v any) (v1.Descriptor, error) {
	data, err := json.Marshal(v)
	if err != nil {
		return v1.Descriptor{}, err
	}
	digest, err := s.putBytes(ctx, data)
	return v1.Descriptor{MediaType: mediaType, Size: int64(len(data)), Digest: mustHash(digest)}, err
}

// compress writes r to w with zstd.
func compress(w io.Writer, r io.Reader) error {
	zw, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1))
	if err != nil {
		return err
	}
	if _, err := io.Copy(zw, r); err != nil {
		return err
	}
	return zw.Close()
}

// mustHash converts a digest that is known to be valid.
func mustHash(digest string) v1.Hash {
	return v1.Hash{Algorithm: "sha256", Hex: strings.TrimPrefix(digest, "sha256:")}
}
