// Package build builds images from Debian packages, a Go package, a Node.js program, a directory of
// static files, a Dockerfile (with an installed builder), or a tar. It runs in the CLI process as
// the user, who has the sources and credentials. The result is a file that the agent imports.
//
// Each image's tag is a hash of its inputs, so identical inputs are built only once.
//
// May import image, package holdfast and libraries.
package build

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/filelock"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// format is part of every cache key. Increment it when the same inputs would produce a different
// image.
const format = "2"

// Options of a build.
type Options struct {
	// CacheDir holds built images and the builders' own caches. It is created if necessary.
	CacheDir string
	// Arch is the architecture of the nodes that will run the image, as GOARCH. The default is this
	// machine's.
	Arch string
	// Progress may be nil. It is called by one goroutine at a time.
	Progress image.ProgressFunc
	// Digest returns the digest of the agent's image ref, or "" if it has none. If Digest is nil,
	// the agent is assumed to have no images.
	Digest func(ref string) string
	// Registry is the plain-HTTP host:port that serves the agent's images to builders, or "" if
	// there is none.
	Registry string
	// Rebuild forces a build even if the cache or the agent has the image.
	Rebuild bool
}

// Result is a built image.
type Result struct {
	Ref  string // tagged with the hash of its inputs
	Path string // OCI layout or docker tar to import as Ref; "" when the agent has it already
}

// Build builds the image for src. It returns ErrInvalid, with the builder's output, if the source
// is faulty. It returns ErrUnsupported, with installation advice, if a required program is missing,
// and if this machine cannot build that kind of source for opt.Arch.
func Build(ctx context.Context, src holdfast.ImageSource, opt Options) (Result, error) {
	b := &builder{Options: opt}
	if err := os.MkdirAll(opt.CacheDir, 0o700); err != nil {
		return Result{}, fmt.Errorf("build %s: %w", src.Ref, err)
	}
	err := b.expire()
	var res Result
	if err == nil {
		res, err = b.build(ctx, src)
	}
	if err != nil {
		return Result{}, fmt.Errorf("build %s: %w", src.Ref, err)
	}
	return res, nil
}

type builder struct{ Options }

func (b *builder) build(ctx context.Context, src holdfast.ImageSource) (Result, error) {
	if src.Ref == "" {
		return Result{}, holdfast.Errorf(holdfast.ErrInvalid, "the image has no name")
	}
	if err := checkHost(src, runtime.GOOS, runtime.GOARCH, b.arch()); err != nil {
		return Result{}, err
	}
	switch {
	case src.Debian != nil:
		return b.debian(ctx, src.Ref, *src.Debian)
	case src.Go != nil:
		return b.golang(ctx, src.Ref, *src.Go)
	case src.Node != nil:
		return b.node(ctx, src.Ref, *src.Node)
	case src.Build != nil:
		return b.external(ctx, src.Ref, *src.Build)
	case src.Site != nil:
		return b.site(src.Ref, *src.Site)
	case src.Tar != "":
		return b.tarball(src.Ref, src.Tar)
	}
	return Result{}, holdfast.Errorf(holdfast.ErrInvalid, "the image has no source")
}

func (b *builder) report(text string) {
	if b.Progress != nil {
		b.Progress(image.Progress{Step: image.Building, Text: text})
	}
}

func (b *builder) has(ref string) bool { return !b.Rebuild && b.Digest != nil && b.Digest(ref) != "" }

// key hashes inputs into a tag. The inputs must be plain data that marshals deterministically.
func key(inputs ...any) string {
	h := sha256.New()
	enc := json.NewEncoder(h)
	for _, in := range append([]any{format}, inputs...) {
		if err := enc.Encode(in); err != nil {
			panic(err)
		}
	}
	return hex.EncodeToString(h.Sum(nil))[:32]
}

// cached returns the image with the given tag. Unless the agent or the cache has it, cached calls
// fill to write it to a path. A file lock keeps two processes from building the same image.
func (b *builder) cached(repo, tag string, fill func(path string) error) (Result, error) {
	res := Result{Ref: repo + ":" + tag}
	if b.has(res.Ref) {
		return res, nil
	}
	res.Path = filepath.Join(b.CacheDir, tag+".tar")
	unlock, err := lockFile(filepath.Join(b.CacheDir, tag+".lock"))
	if err != nil {
		return Result{}, err
	}
	defer unlock()
	if _, err := os.Stat(res.Path); err == nil && !b.Rebuild {
		return res, touch(res.Path)
	}
	tmp := filepath.Join(b.CacheDir, tag+".tmp")
	if err := fill(tmp); err != nil {
		return Result{}, errors.Join(err, removeIfThere(tmp))
	}
	return res, durable.Rename(tmp, res.Path)
}

// unusedFor is how long an unused image stays in the cache.
const unusedFor = 30 * 24 * time.Hour

func touch(path string) error {
	now := time.Now()
	return os.Chtimes(path, now, now)
}

// expire removes cached images that have been unused for longer than unusedFor.
func (b *builder) expire() error {
	images, err := filepath.Glob(filepath.Join(b.CacheDir, "*.tar"))
	if err != nil {
		return err
	}
	for _, path := range images {
		info, err := os.Stat(path)
		if err == nil && time.Since(info.ModTime()) > unusedFor {
			err = removeIfThere(path)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

func removeIfThere(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func lockFile(path string) (unlock func(), err error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := filelock.Lock(f); err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return func() { f.Close() }, nil
}
