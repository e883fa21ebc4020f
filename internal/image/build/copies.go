package build

import (
	"archive/tar"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// copied is a user's file or directory to copy into an image. The exported fields are part of the
// cache key.
type copied struct {
	To   string
	Hash string // of all names, permissions and contents

	from string
	dir  bool
}

// epochFloor is the minimum SOURCE_DATE_EPOCH of a build: 2020-01-01. Later file times are clamped
// to the epoch.
const epochFloor = 1577836800

// hashCopies hashes the files to copy. newest is their latest modification time.
func hashCopies(copies map[string]string) (out []copied, newest int64, err error) {
	newest = epochFloor
	for _, to := range slices.Sorted(maps.Keys(copies)) {
		from := copies[to]
		info, err := os.Stat(from)
		if err != nil {
			return nil, 0, holdfast.Errorf(holdfast.ErrInvalid, "copy to %s: %w", to, err)
		}
		h := sha256.New()
		latest, err := hashTree(h, from)
		if err != nil {
			return nil, 0, fmt.Errorf("copy to %s: %w", to, err)
		}
		newest = max(newest, latest)
		abs, err := filepath.Abs(from)
		if err != nil {
			return nil, 0, err
		}
		out = append(out, copied{To: to, Hash: hex.EncodeToString(h.Sum(nil)), from: abs, dir: info.IsDir()})
	}
	return out, newest, nil
}

// walkCopy calls visit for each file under root, with its path relative to root. It follows symlinks, as the copy does.
func walkCopy(root string, visit func(path, rel string, info fs.FileInfo) error) error {
	return filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := os.Stat(path)
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, path)
		if err != nil {
			return err
		}
		return visit(path, rel, info)
	})
}

func hashTree(h io.Writer, root string) (newest int64, err error) {
	err = walkCopy(root, func(path, rel string, info fs.FileInfo) error {
		fmt.Fprintf(h, "%q %v\n", rel, info.Mode())
		if !info.Mode().IsRegular() {
			return nil
		}
		newest = max(newest, info.ModTime().Unix())
		return hashFile(h, path)
	})
	return newest, err
}

func hashFile(h io.Writer, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	n, err := io.Copy(h, f)
	fmt.Fprintf(h, "\n%d\n", n)
	return err
}

// writeCopies writes a layer with the copied files, owned by root. It follows symlinks.
func writeCopies(w io.Writer, copies []copied) error {
	tw := tar.NewWriter(w)
	for _, c := range copies {
		if err := writeTree(tw, c); err != nil {
			return fmt.Errorf("copy to %s: %w", c.To, err)
		}
	}
	return tw.Close()
}

func writeTree(tw *tar.Writer, c copied) error {
	return walkCopy(c.from, func(path, rel string, info fs.FileInfo) error {
		h := &tar.Header{
			Name: strings.TrimPrefix(filepath.Join(c.To, rel), "/"), Mode: int64(info.Mode().Perm()), ModTime: info.ModTime(),
		}
		switch {
		case info.IsDir():
			h.Typeflag, h.Name = tar.TypeDir, h.Name+"/"
			return tw.WriteHeader(h)
		case !info.Mode().IsRegular():
			return holdfast.Errorf(holdfast.ErrInvalid, "%s is neither a file nor a directory", path)
		}
		h.Size = info.Size()
		if err := tw.WriteHeader(h); err != nil {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = io.Copy(tw, f)
		return err
	})
}
