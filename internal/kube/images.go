package kube

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// ImageOptions says how the cluster gets the images that the project builds. Those need one of Push, Save and NoBuild.
type ImageOptions struct {
	Push    string // a registry and path to push them below
	Save    string // a directory for their archives
	NoBuild bool   // they have been pushed under their names in the Compose file
	// Offline asks no registry for the configuration of the other images, which is then unknown.
	Offline bool
	Arch    string // of the nodes, as GOARCH

	// Build builds an image, and returns an archive of it.
	Build func(ctx context.Context, service string, src holdfast.ImageSource) (io.ReadCloser, error)
	// Published is called with the reference or the path of each image that has been pushed or saved.
	Published func(where string)
}

// images is the images of an app.
type images struct {
	ImageOptions
	app   holdfast.Deployment // the project's, in which each service that is built has an image of its own
	known map[string]render.Image

	dir   string       // of store
	store *image.Store // holds the built images; nil if there are none
	built []builtImage
}

type builtImage struct {
	source holdfast.ImageSource
	ref    string // in the store and for the cluster
}

func (i *images) platform() v1.Platform { return v1.Platform{OS: "linux", Architecture: i.Arch} }

// resolveImages builds and inspects the images of p. The caller must close the result.
func resolveImages(ctx context.Context, p *compose.Project, opt ImageOptions) (_ *images, err error) {
	i := &images{ImageOptions: opt, app: p.Deployment, known: map[string]render.Image{}}
	i.app.Services = slices.Clone(i.app.Services)
	defer func() {
		if err != nil {
			i.close()
		}
	}()
	for n := range i.app.Services {
		s := &i.app.Services[n]
		if src, ok := p.Sources[s.Name]; ok && s.Static == nil {
			if err := i.resolveSource(ctx, s, src); err != nil {
				note := p.NoteAt(s.Name, "", "", "")
				return nil, fmt.Errorf("%s:%d: %s: %w", note.File, note.Line, note.Path, err)
			}
		}
	}
	if opt.Offline {
		return i, nil
	}
	return i, i.inspectOthers(ctx)
}

func describe(ref string, d image.Details) render.Image {
	return render.Image{Ref: ref, Config: d.Config, Health: compose.ImageHealth(d.Config), Passwd: d.Files[render.AccountFiles[0]], Group: d.Files[render.AccountFiles[1]]}
}

// inspectOthers asks the registries about the images that are not built.
func (i *images) inspectOthers(ctx context.Context) error {
	files := map[string][]string{} // by reference
	for _, s := range i.app.Services {
		for _, ref := range s.ImageRefs() {
			if _, built := i.known[*ref]; built || s.Static != nil {
				continue
			}
			if render.NamesUsers(&s) {
				files[*ref] = render.AccountFiles
			} else if _, listed := files[*ref]; !listed {
				files[*ref] = nil
			}
		}
	}
	for _, ref := range slices.Sorted(maps.Keys(files)) {
		details, err := image.InspectRemote(ctx, ref, i.platform(), files[ref]...)
		if err != nil {
			return fmt.Errorf("%w\nThe manifests need the image's health check, ports and volumes. To export without them, add --offline", err)
		}
		i.known[ref] = describe(ref, details)
	}
	return nil
}

// resolveSource builds the image of s, unless an earlier service has the same.
func (i *images) resolveSource(ctx context.Context, s *holdfast.Spec, src holdfast.ImageSource) error {
	switch {
	case i.NoBuild && strings.HasPrefix(src.Name, image.LocalHost+"/"):
		return holdfast.Errorf(holdfast.ErrInvalid, "with --no-build it needs an image key that names its image in a registry")
	case i.NoBuild:
		s.Image, s.PullPolicy = src.Name, "always"
		return nil
	case i.Push == "" && i.Save == "":
		return holdfast.Errorf(holdfast.ErrInvalid, "the cluster needs its image: add --push REGISTRY/PATH, or --save DIR, or --no-build if it has been pushed")
	}
	n := slices.IndexFunc(i.built, func(b builtImage) bool { return reflect.DeepEqual(b.source, src) })
	if n < 0 {
		ref, err := i.build(ctx, s.Name, src)
		if err != nil {
			return err
		}
		n, i.built = len(i.built), append(i.built, builtImage{src, ref})
	}
	ref := i.built[n].ref
	var files []string
	if render.NamesUsers(s) {
		files = render.AccountFiles
	}
	details, err := i.store.Inspect(ref, files...)
	if i.known[ref].Passwd == nil {
		i.known[ref] = describe(ref, details)
	}
	// Hooks and other services may refer to it by its name in the file.
	i.known[s.Image], s.Image, s.PullPolicy = i.known[ref], ref, "missing"
	return err
}

// build adds an image to the store, and returns a reference whose tag names its content.
func (i *images) build(ctx context.Context, service string, src holdfast.ImageSource) (string, error) {
	archive, err := i.Build(ctx, service, src)
	if err != nil {
		return "", err
	}
	defer archive.Close()
	if i.store == nil {
		if i.dir, err = os.MkdirTemp("", "holdfast-images-"); err != nil {
			return "", err
		}
		if i.store, err = image.Open(i.dir, image.Options{Platform: i.platform(), NoUnpack: true}); err != nil {
			return "", err
		}
	}
	repository := path.Join(cmp.Or(i.Push, image.LocalHost), render.Label(i.app.Name+"-"+service))
	img, err := i.store.Import(ctx, archive, repository, nil)
	if err != nil {
		return "", err
	}
	ref := repository + ":" + strings.TrimPrefix(img.Manifest, "sha256:")[:16]
	return ref, i.store.Tag(ctx, repository, ref)
}

// publish pushes or saves the built images.
func (i *images) publish(ctx context.Context) error {
	for _, b := range i.built {
		if i.Push != "" {
			auth, err := image.Credentials(ctx, b.ref)
			if err == nil {
				err = i.store.Push(ctx, b.ref, auth, nil)
			}
			if err != nil {
				return err
			}
			i.Published(b.ref)
			continue
		}
		name, _, _ := strings.Cut(path.Base(b.ref), ":")
		file := filepath.Join(i.Save, name+".tar")
		if err := os.MkdirAll(i.Save, 0o755); err != nil {
			return err
		}
		if err := durable.WriteStream(file, func(f *os.File) error { return i.store.Export(ctx, b.ref, f) }); err != nil {
			return fmt.Errorf("save image %s: %w", b.ref, err)
		}
		i.Published(file)
	}
	return nil
}

func (i *images) close() {
	if i.store != nil {
		i.store.Close()
	}
	if i.dir != "" {
		os.RemoveAll(i.dir) //nolint:errcheck // a temporary directory
	}
}
