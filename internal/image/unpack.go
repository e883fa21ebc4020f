package image

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// rootfsFormat is part of a root file system's name. Increment it when the same layers would unpack
// differently.
const rootfsFormat = "1"

// Suffixes of the names of root file systems.
const (
	plainSuffix = ".dir"
	erofsSuffix = ".erofs"
)

// rootfsName names the root file system that is made of layers with these uncompressed digests.
func (s *Store) rootfsName(diffIDs []v1.Hash) string {
	h := sha256.New()
	fmt.Fprintln(h, rootfsFormat)
	for _, id := range diffIDs {
		fmt.Fprintln(h, id)
	}
	name := hex.EncodeToString(h.Sum(nil))
	if s.plain {
		return name + plainSuffix
	}
	return name + erofsSuffix
}

// unpacking describes a root file system to unpack.
type unpacking struct {
	layers  []Layer
	diffIDs []v1.Hash
	// ready waits until layer i is in the store.
	ready  func(ctx context.Context, i int) error
	report *reporter
}

// allReady is the ready function for layers that are already stored.
func allReady(context.Context, int) error { return nil }

// unpack builds the root file system for u's layers unless the store has it, and returns its name
// and size. The caller must have pinned the name.
func (s *Store) unpack(ctx context.Context, u unpacking) (name string, size int64, err error) {
	if name = s.rootfsName(u.diffIDs); s.opt.NoUnpack {
		return name, 0, nil
	}
	unlock, err := s.locks.lock(ctx, name, nil)
	if err != nil {
		return "", 0, err
	}
	defer unlock()
	final := s.path(rootfsDir, name)
	if _, err := os.Lstat(final); err == nil {
		size, err := s.rootfsBytes(name)
		return name, size, err
	}
	if s.plain {
		size, err = s.unpackPlain(ctx, u, final)
	} else {
		size, err = s.unpackEROFS(ctx, u, final)
	}
	if err != nil {
		return "", 0, err
	}
	return name, size, durable.SyncDir(s.path(rootfsDir))
}

// rootfsBytes returns the size of an existing root file system.
func (s *Store) rootfsBytes(name string) (int64, error) {
	if !s.plain {
		return diskBytes(s.path(rootfsDir, name))
	}
	data, err := os.ReadFile(s.path(rootfsDir, name+".size"))
	if err != nil {
		return 0, err
	}
	var size int64
	_, err = fmt.Sscan(string(data), &size)
	return size, err
}

// asInvalidInput maps decompression errors, which have many types, to ErrInvalid.
func asInvalidInput(err error) error {
	var pathErr *os.PathError
	if holdfast.KindOf(err) != nil || isFull(err) || errors.As(err, &pathErr) ||
		errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return holdfast.Errorf(holdfast.ErrInvalid, "%w", err)
}

// diskBytes returns the space that a file takes.
func diskBytes(path string) (int64, error) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, err
	}
	return allocated(info), nil
}
