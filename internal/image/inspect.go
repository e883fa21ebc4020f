package image

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Details is an image's configuration and some of its files.
type Details struct {
	Config v1.Config
	Files  map[string][]byte // by path without the leading slash; at most the first MiB of each regular file
}

// Inspect reads the stored image ref, and those of files that it has. It returns ErrNotFound if the store does not have it.
func (s *Store) Inspect(ref string, files ...string) (Details, error) {
	_, digest, rec, err := s.lookup(ref)
	if err != nil {
		return Details{}, err
	}
	defer s.pin(rec.content(digest)...)()
	img, err := s.asImage(rec, &reporter{})
	if err != nil {
		return Details{}, err
	}
	return inspect(img, files)
}

// InspectRemote is like Store.Inspect for an image in a registry, with the user's Credentials. It downloads layers only for
// files. Its errors are those of Store.Pull.
func InspectRemote(ctx context.Context, ref string, platform v1.Platform, files ...string) (Details, error) {
	parsed, err := name.ParseReference(ref)
	if err != nil {
		return Details{}, holdfast.Errorf(holdfast.ErrInvalid, "parse image name: %w", err)
	}
	auth, err := Credentials(ctx, ref)
	if err != nil {
		return Details{}, err
	}
	img, err := remote.Image(parsed, remote.WithContext(ctx), remote.WithPlatform(platform), remote.WithAuth(auth.authenticator()))
	var details Details
	if err == nil {
		details, err = inspect(img, files)
	}
	if err != nil {
		return Details{}, fmt.Errorf("inspect image %s: %w", ref, remoteError(err))
	}
	return details, nil
}

func inspect(img v1.Image, files []string) (Details, error) {
	config, err := img.ConfigFile()
	if err != nil {
		return Details{}, err
	}
	details := Details{Config: config.Config, Files: map[string][]byte{}}
	if len(files) == 0 {
		return details, nil
	}
	flattened := mutate.Extract(img)
	defer flattened.Close()
	for entries := tar.NewReader(flattened); len(details.Files) < len(files); {
		entry, err := entries.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err == nil && entry.Typeflag == tar.TypeReg && slices.Contains(files, cleanEntry(entry.Name)) {
			details.Files[cleanEntry(entry.Name)], err = io.ReadAll(io.LimitReader(entries, 1<<20))
		}
		if err != nil {
			return Details{}, err
		}
	}
	return details, nil
}
