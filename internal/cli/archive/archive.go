// Package archive packs local files as a tar stream and unpacks one, on every operating system that the CLI supports.
package archive

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Pack writes source, and all that is in it, as a tar whose names start with name.
func Pack(w io.Writer, source, name string) error {
	out := tar.NewWriter(w)
	err := filepath.WalkDir(source, func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(source, p)
		if err != nil {
			return err
		}
		return packEntry(out, p, path.Join(name, filepath.ToSlash(rel)), d)
	})
	if err != nil {
		return fmt.Errorf("pack %s: %w", source, err)
	}
	return out.Close()
}

// PackFiles writes a tar of files, which maps absolute names in the tar to local paths.
func PackFiles(w io.Writer, files map[string]string) error {
	out := tar.NewWriter(w)
	for name, file := range files {
		info, err := os.Lstat(file)
		if err == nil {
			err = packEntry(out, file, strings.TrimPrefix(name, "/"), fs.FileInfoToDirEntry(info))
		}
		if err != nil {
			return fmt.Errorf("pack %s: %w", file, err)
		}
	}
	return out.Close()
}

func packEntry(out *tar.Writer, file, name string, d fs.DirEntry) error {
	info, err := d.Info()
	if err != nil {
		return err
	}
	link := ""
	if info.Mode()&fs.ModeSymlink != 0 {
		if link, err = os.Readlink(file); err != nil {
			return err
		}
	}
	h, err := tar.FileInfoHeader(info, filepath.ToSlash(link))
	if err != nil {
		return err // a socket: no tar can hold it
	}
	h.Name = name
	if runtime.GOOS == "windows" { // it reports files as writable by all and never as executable
		h.Mode = h.Mode&0o755 | 0o111
	}
	if info.IsDir() {
		h.Name += "/"
	}
	if err := out.WriteHeader(h); err != nil || !info.Mode().IsRegular() {
		return err
	}
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.CopyN(out, f, h.Size)
	return err
}

// Unpack unpacks r into dir. If rename is not "", it replaces the first element of each name. No
// name or link in r can cause a write outside dir, or outside dir/rename.
func Unpack(r io.Reader, dir, rename string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "copy: %s", err)
	}
	defer root.Close()
	in := tar.NewReader(r)
	for {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return holdfast.Errorf(holdfast.ErrUnavailable, "read the replica's tar: %w", err)
		}
		name := localName(h.Name, rename)
		if err := unpackEntry(root, in, h, name, localName(h.Linkname, rename)); err != nil {
			return fmt.Errorf("unpack %s: %w", name, err)
		}
	}
}

// SingleFile returns the content of the tar of one regular file, or ErrInvalid if r starts with another kind of entry.
func SingleFile(r io.Reader) (io.Reader, error) {
	in := tar.NewReader(r)
	h, err := in.Next()
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "read the replica's tar: %w", err)
	}
	if h.Typeflag != tar.TypeReg {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "copy %s: only a regular file can be written into a FIFO or a device", h.Name)
	}
	return in, nil
}

// localName returns an entry's cleaned name, with the first element optionally replaced by rename.
func localName(name, rename string) string {
	name = strings.TrimPrefix(path.Clean("/"+name), "/")
	if rename == "" {
		return name
	}
	_, rest, _ := strings.Cut(name, "/")
	return path.Join(rename, rest)
}

// unpackEntry unpacks one entry to name; target is where the entry that a hard link names was unpacked to.
func unpackEntry(root *os.Root, in io.Reader, h *tar.Header, name, target string) error {
	if belowSymlink(root, name) || h.Typeflag == tar.TypeLink && belowSymlink(root, target) {
		return errors.New("its path leads through a symbolic link")
	}
	mode := fs.FileMode(h.Mode).Perm()
	switch h.Typeflag {
	case tar.TypeDir:
		return root.MkdirAll(name, mode|0o700)
	case tar.TypeSymlink:
		return replace(root, name, func() error { return root.Symlink(h.Linkname, name) })
	case tar.TypeLink:
		return replace(root, name, func() error { return root.Link(target, name) })
	case tar.TypeReg:
		return replace(root, name, func() error { return unpackFile(root, in, name, mode) })
	}
	return nil // skip devices, FIFOs and other special files
}

func belowSymlink(root *os.Root, name string) bool {
	for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
		if info, err := root.Lstat(dir); err == nil && info.Mode()&fs.ModeSymlink != 0 {
			return true
		}
	}
	return false
}

// replace creates an entry, replacing any existing one.
func replace(root *os.Root, name string, make func() error) error {
	if dir := path.Dir(name); dir != "." {
		if err := root.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	if err := root.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return make()
}

func unpackFile(root *os.Root, in io.Reader, name string, mode fs.FileMode) error {
	f, err := root.OpenFile(name, os.O_CREATE|os.O_WRONLY|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, in)
	return errors.Join(err, f.Close())
}
