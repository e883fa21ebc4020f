package deploy

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Builder builds an image from src.
type Builder func(ctx context.Context, src holdfast.ImageSource, opt BuildOptions) (Built, error)

// BuildOptions are the options for building one image.
type BuildOptions struct {
	// Digest returns the digest of the agent's image named ref, or "" if there is none. It lets the
	// build be skipped.
	Digest func(ctx context.Context, ref string) (string, error)
	// Registry is the host:port, without TLS, at which local builders can pull the agent's images,
	// or "" if they cannot.
	Registry string
	// Arch is the architecture to build for, as GOARCH.
	Arch string
	// Always forces a build even if the image exists.
	Always bool
	// Progress takes lines of the builder's output.
	Progress func(line string)
}

// Built is an image made from a source.
type Built struct {
	Ref string        // with its tag
	Tar io.ReadCloser // to import; nil when the agent has it
}

// Build builds a service's image, uploads it unless the agent has it, and returns its pinned reference.
func (d *Deployer) Build(ctx context.Context, service string, src holdfast.ImageSource, opt Options) (string, error) {
	task := d.Progress.Start("build " + service)
	ref, result, err := d.buildAndUpload(ctx, src, opt, task)
	if err != nil {
		err = fmt.Errorf("service %s: %w", service, err)
	}
	result.Err = taskError(ctx, err)
	task.Finish(result)
	return ref, err
}

func (d *Deployer) buildAndUpload(ctx context.Context, src holdfast.ImageSource, opt Options, task Task) (ref string, result Result, err error) {
	arch, err := d.Arch(ctx)
	if err != nil {
		return "", result, err
	}
	built, err := d.Builder(ctx, src, BuildOptions{
		Arch:     arch,
		Always:   opt.Rebuild,
		Digest:   d.digest,
		Registry: d.registry(ctx),
		Progress: func(line string) { task.Update(line, 0, 0) },
	})
	if err != nil {
		return "", result, err
	}
	var img api.Image
	if built.Tar == nil {
		result.Detail = "unchanged"
		img, err = d.kept(ctx, built.Ref, opt)
	} else {
		img, err = d.upload(ctx, built.Ref, !opt.DryRun, built.Tar, task)
		result.Image, err = &img, errors.Join(err, built.Tar.Close())
	}
	if err == nil && !opt.DryRun {
		err = d.tag(ctx, img, src.Names())
	}
	return pinned(built.Ref, img), result, err
}

// tag gives an image the names that it lacks.
func (d *Deployer) tag(ctx context.Context, img api.Image, names []string) error {
	for _, name := range names {
		digest, err := d.digest(ctx, name)
		if err == nil && digest != img.Digest {
			err = d.Client.Tag(ctx, img.Name, name)
		}
		if err != nil {
			return fmt.Errorf("tag image as %s: %w", name, err)
		}
	}
	return nil
}

// digest returns that of the agent's image ref, "" when it has none.
func (d *Deployer) digest(ctx context.Context, ref string) (string, error) {
	img, err := d.Client.Image(ctx, ref)
	if errors.Is(err, holdfast.ErrNotFound) {
		return "", nil
	}
	return img.Digest, err
}

// registry is where builders on this machine find the agent's images; "" when they cannot.
func (d *Deployer) registry(ctx context.Context) string {
	if !d.Local {
		return ""
	}
	info, err := d.Client.Info(ctx)
	if err != nil {
		return "" // what is asked next says what is wrong
	}
	return info.Registry
}
