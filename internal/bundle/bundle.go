// Package bundle packs a file or directory of a project on the user's machine, and unpacks it on the nodes that mount it.
//
// A bundle is a compressed tar. A small one is stored as a secret. A large one travels in an image, which all nodes and some
// users can read, so it is encrypted and its key is the secret.
//
// May import only the standard library.
package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"time"
)

// Content is the name of the packed file or directory, in the tar and after Unpack.
const Content = "content"

// Limits of a bundle before compression. Each replica unpacks its own copy.
const (
	maxBytes   = 128 << 20
	maxEntries = 20_000
)

var errTooLarge = fmt.Errorf("it has more than %d MiB or %d files", maxBytes>>20, maxEntries)

// budget counts entries against the limits.
type budget struct{ bytes, entries int64 }

func (b *budget) spend(h *tar.Header) error {
	if h.Size < 0 || h.Size > maxBytes-b.bytes || b.entries == maxEntries {
		return errTooLarge
	}
	b.bytes, b.entries = b.bytes+h.Size, b.entries+1
	return nil
}

// Pack returns the bundle of source, which must resolve to a path in the directory project. Symbolic links below source stay
// links, as in a bind mount. The result does not depend on timestamps, nor on the owner of files that everyone may read.
func Pack(project, source string) ([]byte, error) {
	name, err := resolve(project, source)
	if err != nil {
		return nil, err
	}
	root, err := os.OpenRoot(project)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	var out bytes.Buffer
	compressed := gzip.NewWriter(&out)
	p := packer{root: root, tar: tar.NewWriter(compressed)}
	if err := p.add(name, Content); err != nil {
		return nil, err
	}
	err = errors.Join(p.tar.Close(), compressed.Close())
	return out.Bytes(), err
}

// resolve follows the symbolic links in source, and returns its path relative to project.
func resolve(project, source string) (name string, err error) {
	if project, err = filepath.EvalSymlinks(project); err != nil {
		return "", err
	}
	if source, err = filepath.EvalSymlinks(source); err != nil {
		return "", err
	}
	if name, err = filepath.Rel(project, source); err != nil || !filepath.IsLocal(name) {
		return "", fmt.Errorf("it links to %s, which is outside the project", source)
	}
	return filepath.ToSlash(name), nil
}

type packer struct {
	budget
	root *os.Root
	tar  *tar.Writer
}

// add writes the tree at name to the tar under the name as.
func (p *packer) add(name, as string) error {
	h, err := p.header(name, as)
	if err != nil {
		return err
	}
	if err := p.tar.WriteHeader(h); err != nil || h.Typeflag == tar.TypeSymlink {
		return err
	}
	if h.Typeflag == tar.TypeReg {
		data, err := p.root.ReadFile(name)
		if err != nil {
			return err
		}
		if int64(len(data)) != h.Size {
			return fmt.Errorf("%s changed while it was being read", name)
		}
		_, err = p.tar.Write(data)
		return err
	}
	entries, err := fs.ReadDir(p.root.FS(), name)
	for _, e := range entries {
		if err := p.add(path.Join(name, e.Name()), path.Join(as, e.Name())); err != nil {
			return err
		}
	}
	return err
}

func (p *packer) header(name, as string) (*tar.Header, error) {
	info, err := p.root.Lstat(name)
	if err != nil {
		return nil, err
	}
	if info.Mode().Type()&^(fs.ModeDir|fs.ModeSymlink) != 0 {
		return nil, fmt.Errorf("%s is a socket, pipe or device", name)
	}
	local, err := tar.FileInfoHeader(info, "")
	if err != nil {
		return nil, err
	}
	h := &tar.Header{Typeflag: local.Typeflag, Name: as, Size: local.Size, Mode: 0o644}
	switch {
	case h.Typeflag == tar.TypeSymlink:
		link, err := p.root.Readlink(name)
		if err != nil {
			return nil, err
		}
		h.Linkname = filepath.ToSlash(link)
	case local.Mode&0o004 == 0: // private
		h.Mode, h.Uid, h.Gid = local.Mode&0o777, local.Uid, local.Gid
	case local.Mode&0o111 != 0 || runtime.GOOS == "windows": // which has no execute bit
		h.Mode = 0o755
	}
	return h, p.spend(h)
}

// Unpack creates Content in dir from an untrusted bundle. Files get the time modified, and their owners if the caller is root.
// After an error, dir may hold a part of the files.
func Unpack(bundle io.Reader, dir string, modified time.Time) error {
	plain, err := gzip.NewReader(bundle)
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	var used budget
	dirs := map[string]bool{}
	for entries := tar.NewReader(io.LimitReader(plain, 2*maxBytes)); ; { // the limit includes headers
		h, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if top := h.Name == Content && h.Typeflag != tar.TypeSymlink; !top && (!fs.ValidPath(h.Name) || !dirs[path.Dir(h.Name)]) {
			return fmt.Errorf("entry %q is not in a directory of the bundle", h.Name)
		}
		if err := used.spend(h); err != nil {
			return err
		}
		if err := extract(root, h, entries, modified); err != nil {
			return err
		}
		dirs[h.Name] = h.Typeflag == tar.TypeDir
	}
}

// extract creates one entry. It never replaces a file.
func extract(root *os.Root, h *tar.Header, data io.Reader, modified time.Time) (err error) {
	switch h.Typeflag {
	case tar.TypeSymlink:
		return root.Symlink(h.Linkname, h.Name)
	case tar.TypeDir:
		err = root.Mkdir(h.Name, 0o700)
	case tar.TypeReg:
		var f *os.File
		if f, err = root.OpenFile(h.Name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600); err == nil {
			_, err = io.Copy(f, data)
			err = errors.Join(err, f.Close())
		}
	default:
		err = fmt.Errorf("entry %q is not a file, directory or symbolic link", h.Name)
	}
	if err == nil && os.Geteuid() == 0 {
		err = root.Chown(h.Name, h.Uid, h.Gid)
	}
	if err == nil {
		err = root.Chmod(h.Name, fs.FileMode(h.Mode).Perm())
	}
	if err != nil {
		return err
	}
	return root.Chtimes(h.Name, modified, modified)
}
