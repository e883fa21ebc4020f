package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/image/build"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// buildImage adapts package image/build to deploy.Builder.
func buildImage(ctx context.Context, src holdfast.ImageSource, b deploy.BuildOptions) (deploy.Built, error) {
	cache, err := cacheDir()
	if err != nil {
		return deploy.Built{}, err
	}
	var asking error
	digest := func(ref string) string {
		if b.Digest == nil {
			return ""
		}
		d, err := b.Digest(ctx, ref)
		if err != nil {
			asking = err
		}
		return d
	}
	built, err := build.Build(ctx, src, build.Options{
		CacheDir: cache, Arch: b.Arch, Rebuild: b.Always, Registry: b.Registry, Digest: digest,
		Progress: func(p image.Progress) {
			if b.Progress != nil && p.Text != "" {
				b.Progress(p.Text)
			}
		},
	})
	if err == nil && asking != nil {
		err = asking
	}
	if err != nil || built.Path == "" {
		return deploy.Built{Ref: built.Ref}, err
	}
	tar, err := os.Open(built.Path)
	if err != nil {
		return deploy.Built{}, fmt.Errorf("open built image: %w", err)
	}
	return deploy.Built{Ref: built.Ref, Tar: tar}, nil
}

// credentials reads the user's Docker configuration.
func credentials(ctx context.Context, ref string) (api.RegistryAuth, error) {
	auth, err := image.Credentials(ctx, ref)
	return api.RegistryAuth(auth), err
}

func cacheDir() (string, error) {
	base, err := os.UserCacheDir()
	if err != nil {
		return filepath.Join(config.DefaultDataDir, "cache"), nil // no home: a system service
	}
	return filepath.Join(base, "holdfast"), nil
}
