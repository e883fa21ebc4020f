package kube

import (
	"archive/tar"
	"bytes"
	"context"
	"debug/elf"
	"io"
	"os"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// OwnImage is the image of Holdfast's pods.
type OwnImage struct {
	Ref   string // its tag names its content
	image v1.Image
}

// rootFiles are where systems keep their trusted certificates. The first is where the image has them.
var rootFiles = []string{"/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"}

// PackSelf returns an image, named below registry, of a holdfast binary for Linux and this machine's trusted certificates. It
// returns ErrInvalid if binary is no statically linked program for Linux.
func PackSelf(binary, registry string) (OwnImage, error) {
	program, err := os.ReadFile(binary)
	if err != nil {
		return OwnImage{}, holdfast.Errorf(holdfast.ErrInvalid, "%w", err)
	}
	file, err := elf.NewFile(bytes.NewReader(program))
	if err != nil || file.Section(".interp") != nil {
		return OwnImage{}, holdfast.Errorf(holdfast.ErrInvalid, "%s is not a static binary for Linux: name the holdfast of a Linux release with --binary", binary)
	}
	var roots []byte
	for i := 0; i < len(rootFiles) && roots == nil; i++ {
		roots, _ = os.ReadFile(rootFiles[i])
	}
	if roots == nil {
		return OwnImage{}, holdfast.Errorf(holdfast.ErrNotFound, "the image needs trusted certificates, and there is no %s: run this on Linux or macOS", rootFiles[0])
	}
	var layer bytes.Buffer
	w := tar.NewWriter(&layer)
	for path, data := range [][]byte{program, roots} {
		w.WriteHeader(&tar.Header{Name: []string{render.Name, rootFiles[0][1:]}[path], Mode: 0o555, Size: int64(len(data))}) //nolint:errcheck // written to memory
		w.Write(data)                                                                                                        //nolint:errcheck // as above
	}
	w.Close()
	content, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(layer.Bytes())), nil }, tarball.WithCompressedCaching)
	if err != nil {
		return OwnImage{}, err
	}
	img, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: "linux", Architecture: map[bool]string{true: "arm64", false: "amd64"}[file.Machine == elf.EM_AARCH64], RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{Entrypoint: []string{ownProgram}},
	})
	if err == nil {
		img, err = mutate.AppendLayers(img, content)
	}
	if err != nil {
		return OwnImage{}, err
	}
	id, err := img.ConfigName()
	return OwnImage{Ref: registry + "/" + render.Name + ":" + id.Hex[:16], image: img}, err
}

// ownProgram is the binary's path in the image.
const ownProgram = "/" + render.Name

// Save writes the image as an archive for docker load or ctr images import.
func (o OwnImage) Save(w io.Writer) error {
	tag, err := name.NewTag(o.Ref)
	if err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "%w", err)
	}
	return tarball.Write(tag, o.image, w)
}

// Push uploads the image with the user's registry credentials.
func (o OwnImage) Push(ctx context.Context) error {
	config, err := o.image.ConfigFile()
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "holdfast-images-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	store, err := image.Open(dir, image.Options{Platform: *config.Platform(), NoUnpack: true})
	if err != nil {
		return err
	}
	defer store.Close()
	archive, w := io.Pipe()
	defer archive.Close()
	go func() { w.CloseWithError(o.Save(w)) }()
	if _, err := store.Import(ctx, archive, o.Ref, nil); err != nil {
		return err
	}
	auth, err := image.Credentials(ctx, o.Ref)
	if err != nil {
		return err
	}
	return store.Push(ctx, o.Ref, auth, nil)
}
