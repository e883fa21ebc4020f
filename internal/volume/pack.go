package volume

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	// xattrRecord is the PAX prefix that tar, bsdtar and star use for extended attributes.
	xattrRecord = "SCHILY.xattr."
	// holesRecord marks sparse files. Their zeros are still written, so any tar program can read
	// them.
	holesRecord = "HOLDFAST.holes"
)

// Export writes a snapshot to w as a tar, with numeric owners, extended attributes, links and
// devices.
func (s *Store) Export(ctx context.Context, volume, id string, w io.Writer) error {
	snap, err := s.FindSnapshot(volume, id)
	if err != nil {
		return err
	}
	if err := pack(ctx, s.SnapshotPath(volume, snap.ID), w); err != nil {
		return fmt.Errorf("export volume %s: %w", volume, err)
	}
	return nil
}

// ExportCurrent is like Export for the volume's current content. It uses a temporary copy, which
// Clear removes after a crash.
func (s *Store) ExportCurrent(ctx context.Context, name string, f Freezer, w io.Writer) (err error) {
	if _, err := s.Inspect(name); err != nil {
		return err
	}
	tmp, err := os.MkdirTemp(s.dir, newPrefix)
	if err != nil {
		return fmt.Errorf("export volume %s: %w", name, err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tmp)) }()
	data := filepath.Join(tmp, dataDir) // gets the volume's mode, while tmp stays private
	if err = os.Mkdir(data, 0o700); err == nil {
		_, err = s.capture(ctx, name, data, f, nil)
	}
	if err == nil {
		err = pack(ctx, data, w)
	}
	if err != nil {
		return fmt.Errorf("export volume %s: %w", name, err)
	}
	return nil
}

// Pack writes the contents of dir to w as a tar that Import can read.
func Pack(ctx context.Context, dir string, w io.Writer) error {
	if err := pack(ctx, dir, w); err != nil {
		return fmt.Errorf("pack %s: %w", dir, err)
	}
	return nil
}

type packer struct {
	tar    *tar.Writer
	root   string
	base   string // if set, files that are unchanged from this directory are sent without content
	diff   differ // if set, other regular files are sent as patches
	linked map[inode]string
}

// differ returns the blocks of the file f that the receiver lacks, in order. If ok is false, the file is sent in full.
type differ func(name string, f *os.File, st *unix.Stat_t) (blocks []int64, ok bool, err error)

// pack writes the contents of root as a tar.
func pack(ctx context.Context, root string, w io.Writer) error {
	return packer{tar: tar.NewWriter(w), root: root, linked: map[inode]string{}}.pack(ctx)
}

func (p packer) pack(ctx context.Context) error {
	err := filepath.WalkDir(p.root, func(path string, _ fs.DirEntry, err error) error {
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			return err
		}
		return p.add(path)
	})
	if err != nil {
		return err // without the end marker, which would make the tar look complete
	}
	return p.tar.Close()
}

func (p packer) add(path string) error {
	var st unix.Stat_t
	if err := unix.Lstat(path, &st); err != nil {
		return &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	if st.Mode&unix.S_IFMT == unix.S_IFSOCK {
		return nil // a socket is useless without its process
	}
	name, err := filepath.Rel(p.root, path)
	if err != nil {
		return err
	}
	h := &tar.Header{
		Format: tar.FormatPAX, Name: name, Mode: int64(st.Mode & 0o7777), Uid: int(st.Uid), Gid: int(st.Gid),
		ModTime: time.Unix(st.Mtim.Unix()), PAXRecords: map[string]string{},
	}
	if err := readXattrs(path, func(name, value string) { h.PAXRecords[xattrRecord+name] = value }); err != nil {
		return err
	}
	id := inode{st.Dev, st.Ino}
	if first, ok := p.linked[id]; ok {
		h.Typeflag, h.Linkname = tar.TypeLink, first
		return p.tar.WriteHeader(h)
	}
	if st.Nlink > 1 && st.Mode&unix.S_IFMT != unix.S_IFDIR {
		p.linked[id] = name
	}
	return p.addKind(path, h, &st)
}

func (p packer) addKind(path string, h *tar.Header, st *unix.Stat_t) (err error) {
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		h.Typeflag, h.Name = tar.TypeDir, h.Name+"/"
	case unix.S_IFREG:
		h.Typeflag, h.Size = tar.TypeReg, st.Size
		if hasHoles(st) {
			h.PAXRecords[holesRecord] = "1"
		}
	case unix.S_IFLNK:
		h.Typeflag = tar.TypeSymlink
		if h.Linkname, err = os.Readlink(path); err != nil {
			return err
		}
	case unix.S_IFIFO:
		h.Typeflag = tar.TypeFifo
	case unix.S_IFCHR:
		h.Typeflag = tar.TypeChar
	case unix.S_IFBLK:
		h.Typeflag = tar.TypeBlock
	}
	h.Devmajor, h.Devminor = int64(unix.Major(st.Rdev)), int64(unix.Minor(st.Rdev))
	if h.Typeflag == tar.TypeReg && p.base != "" {
		same, err := sameFile(filepath.Join(p.base, h.Name), path, st)
		if err != nil {
			return err
		}
		if same {
			h.Size, h.PAXRecords[sameRecord] = 0, "base"
			return p.tar.WriteHeader(h)
		}
	}
	if h.Typeflag != tar.TypeReg {
		return p.tar.WriteHeader(h)
	}
	return p.addFile(path, h, st)
}

func (p packer) addFile(path string, h *tar.Header, st *unix.Stat_t) error {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if p.diff != nil {
		if blocks, ok, err := p.diff(h.Name, f, st); err != nil {
			return err
		} else if ok {
			return writePatch(p.tar, h, f, blocks)
		}
	}
	if err := p.tar.WriteHeader(h); err != nil {
		return err
	}
	_, err = io.Copy(p.tar, f)
	return err
}

// Import atomically creates a volume from the tar in r. It returns ErrConflict if the volume
// exists, and ErrInvalid if r is not a tar or has paths that escape it.
func (s *Store) Import(ctx context.Context, name string, r io.Reader) error {
	if err := checkName("volume", name); err != nil {
		return err
	}
	defer s.lock(name)() // users wait until the data is complete
	if _, err := s.Inspect(name); !errors.Is(err, holdfast.ErrNotFound) || s.binding(name).Replicated {
		if err == nil || s.binding(name).Replicated {
			err = holdfast.Errorf(holdfast.ErrConflict, "volume %s already exists; remove it first (holdfast volume rm %s), or import under another name", name, name)
		}
		return err
	}
	if err := s.create(Info{Name: name}, func(dir string) error { return unpack(ctx, r, dir, nil, nil) }); err != nil {
		return fmt.Errorf("import volume %s: %w", name, err)
	}
	return nil
}

// unpack extracts a tar into dir. Paths and symlinks are resolved inside dir. Entries marked with
// sameRecord are hard-linked from base, and patch creates the files of patches. Either may be nil.
func unpack(ctx context.Context, r io.Reader, dir string, base *os.Root, patch func(*os.Root, *tar.Header, io.Reader) error) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	var dirs []*tar.Header // their times are set last: writing entries changes them
	for in := tar.NewReader(r); ; {
		h, err := in.Next()
		if err == io.EOF { //nolint:errorlint // a wrapped EOF is a broken stream, not the end of the archive
			break
		}
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			return holdfast.Errorf(holdfast.ErrInvalid, "read tar: %w", err)
		}
		if h.Name = filepath.Clean(h.Name); !filepath.IsLocal(h.Name) {
			return holdfast.Errorf(holdfast.ErrInvalid, "tar entry %q is outside the archive root", h.Name)
		}
		switch {
		case h.PAXRecords[sameRecord] != "":
			err = linkSame(base, root, h)
		case h.PAXRecords[patchRecord] == "":
			err = unpackEntry(root, in, h)
		case patch == nil:
			err = errors.New("it is only a patch")
		default:
			if err = patch(root, h, in); err == nil {
				err = unpackMeta(root, h)
			}
		}
		if err != nil {
			return holdfast.Errorf(holdfast.ErrInvalid, "unpack %s: %w", h.Name, err)
		}
		if h.Typeflag == tar.TypeDir {
			dirs = append(dirs, h)
		}
	}
	for _, h := range dirs {
		if err := root.Chtimes(h.Name, h.ModTime, h.ModTime); err != nil {
			return err
		}
	}
	return nil
}

func unpackEntry(root *os.Root, in io.Reader, h *tar.Header) error {
	if err := root.MkdirAll(filepath.Dir(h.Name), 0o755); err != nil {
		return err
	}
	switch h.Typeflag {
	case tar.TypeDir:
		if err := root.Mkdir(h.Name, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	case tar.TypeReg, tar.TypeGNUSparse, tar.TypeCont:
		f, err := root.OpenFile(h.Name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		if h.PAXRecords[holesRecord] != "" || h.PAXRecords["GNU.sparse.major"] != "" || h.Typeflag == tar.TypeGNUSparse {
			err = writeSparse(f, in)
		} else {
			_, err = io.Copy(f, in)
		}
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
	case tar.TypeSymlink:
		if err := root.Symlink(h.Linkname, h.Name); err != nil {
			return err
		}
		return root.Lchown(h.Name, h.Uid, h.Gid)
	case tar.TypeLink:
		return root.Link(filepath.Clean(h.Linkname), h.Name)
	case tar.TypeFifo, tar.TypeChar, tar.TypeBlock:
		if err := unpackNode(root, h); err != nil {
			return err
		}
	default:
		return nil // a comment, or an unsupported entry type
	}
	return unpackMeta(root, h)
}

// unpackNode makes a device or FIFO in its directory, which is opened inside root.
func unpackNode(root *os.Root, h *tar.Header) error {
	dir, err := root.Open(filepath.Dir(h.Name))
	if err != nil {
		return err
	}
	defer dir.Close()
	kind := map[byte]uint32{tar.TypeFifo: unix.S_IFIFO, tar.TypeChar: unix.S_IFCHR, tar.TypeBlock: unix.S_IFBLK}[h.Typeflag]
	return unix.Mknodat(int(dir.Fd()), filepath.Base(h.Name), kind|0o600, int(unix.Mkdev(uint32(h.Devmajor), uint32(h.Devminor))))
}

func unpackMeta(root *os.Root, h *tar.Header) error {
	if err := root.Lchown(h.Name, h.Uid, h.Gid); err != nil {
		return err
	}
	if err := unpackXattrs(root, h); err != nil {
		return err
	}
	mode := fs.FileMode(h.Mode & 0o777)
	for bit, flag := range map[int64]fs.FileMode{unix.S_ISUID: fs.ModeSetuid, unix.S_ISGID: fs.ModeSetgid, unix.S_ISVTX: fs.ModeSticky} {
		if h.Mode&bit != 0 {
			mode |= flag
		}
	}
	if err := root.Chmod(h.Name, mode); err != nil {
		return err
	}
	return root.Chtimes(h.Name, h.ModTime, h.ModTime)
}

// unpackXattrs sets attributes through a descriptor, because the path could resolve elsewhere by
// now.
func unpackXattrs(root *os.Root, h *tar.Header) error {
	for record, value := range h.PAXRecords {
		name, ok := strings.CutPrefix(record, xattrRecord)
		if !ok || h.Typeflag == tar.TypeFifo || h.Typeflag == tar.TypeChar || h.Typeflag == tar.TypeBlock {
			continue
		}
		f, err := root.Open(h.Name)
		if err != nil {
			return err
		}
		err = unix.Fsetxattr(int(f.Fd()), name, []byte(value), 0)
		f.Close()
		if err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
			return fmt.Errorf("set attribute %s: %w", name, err)
		}
	}
	return nil
}
