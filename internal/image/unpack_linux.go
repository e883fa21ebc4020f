package image

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"

	"github.com/holdfast/holdfast/internal/image/erofs"
	"github.com/holdfast/holdfast/internal/image/plain"
	"github.com/holdfast/holdfast/internal/image/rootfs"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func probeEROFS(dir string) error { return erofs.Probe(dir) }

// writer is implemented by both root file system formats.
type writer interface {
	rootfs.Content
	Finish(root *rootfs.Node) error
}

func (s *Store) unpackEROFS(ctx context.Context, u unpacking, final string) (int64, error) {
	f, err := s.tempFile()
	if err != nil {
		return 0, err
	}
	defer discard(f)
	w, err := erofs.New(f)
	if err != nil {
		return 0, err
	}
	if err := s.applyAll(ctx, u, w); err != nil {
		return 0, err
	}
	if err := f.Sync(); err != nil {
		return 0, err
	}
	if err := os.Rename(f.Name(), final); err != nil {
		return 0, err
	}
	return diskBytes(final)
}

func (s *Store) unpackPlain(ctx context.Context, u unpacking, final string) (int64, error) {
	dir, err := os.MkdirTemp(s.path(tmpDir), "*")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	w, err := plain.New(dir)
	if err != nil {
		return 0, err
	}
	if err := s.applyAll(ctx, u, w); err != nil {
		return 0, err
	}
	// Write the size file before the directory gets its final name.
	size := dir + "/size"
	if err := os.WriteFile(size, fmt.Append(nil, w.Bytes), 0o600); err != nil {
		return 0, err
	}
	if err := durable.Rename(size, final+".size"); err != nil {
		return 0, err
	}
	return w.Bytes, os.Rename(w.Root(), final)
}

func (s *Store) applyAll(ctx context.Context, u unpacking, w writer) error {
	tree := rootfs.New(w)
	for i, l := range u.layers {
		if err := u.ready(ctx, i); err != nil {
			return err
		}
		if err := s.apply(ctx, u, i, tree); err != nil {
			return fmt.Errorf("unpack layer %d of %d (%s): %w", i+1, len(u.layers), l.Digest, err)
		}
	}
	return w.Finish(tree.Root())
}

// apply applies layer i to the tree and verifies its diff ID against the image config.
func (s *Store) apply(ctx context.Context, u unpacking, i int, tree *rootfs.Tree) error {
	f, err := s.openBlob(u.layers[i].Digest)
	if err != nil {
		return err
	}
	defer f.Close()
	counted := u.report.reader(&ctxReader{ctx, f}, Progress{Step: Unpacking, Layer: u.layers[i].Digest, Total: u.layers[i].Size})
	zr, err := decompress(counted)
	if err != nil {
		return err
	}
	defer zr.Close()
	h := sha256.New()
	ahead := newReadAhead(io.TeeReader(zr, h))
	defer ahead.Close()
	if err := tree.Apply(ahead); err != nil {
		return asInvalidInput(err)
	}
	if _, err := io.Copy(io.Discard, ahead); err != nil {
		return asInvalidInput(err)
	}
	counted.done()
	if got := hex.EncodeToString(h.Sum(nil)); got != u.diffIDs[i].Hex {
		return holdfast.Errorf(holdfast.ErrInvalid, "uncompressed content is sha256:%s, the image's config says %s", got, u.diffIDs[i])
	}
	return nil
}

// allocated returns the bytes that a file takes on disk.
func allocated(info fs.FileInfo) int64 {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return st.Blocks * 512
	}
	return info.Size()
}
