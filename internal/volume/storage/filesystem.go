package storage

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/loopdev"
	"github.com/holdfast/holdfast/internal/volume/block"
)

// fileSystem is a mounted ext4 on a loop device. The device always has the largest size, so only the file system has to grow.
type fileSystem struct {
	point, device string
	size          int64 // the largest that it is known to have, in bytes
	writingOut    atomic.Bool
}

// A new device reads as zeros, so nothing has to initialize the inode tables or the journal. The features are listed because every
// node's kernel and e2fsck must know them. The journal commits every second, because SQLite by default ends a transaction with an
// unlink that it does not sync. dioread_lock spares each new file a second journal update.
const (
	features      = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum"
	formatOptions = "lazy_itable_init=1,lazy_journal_init=1,nodiscard"
	mountOptions  = "errors=remount-ro,commit=1,discard,noinit_itable,no_prefetch_block_bitmaps,dioread_lock"
	inodeSize     = 256      // bytes
	maxJournal    = 64 << 20 // bytes
)

// superblock is the first block of a device. See the kernel's Documentation/filesystems/ext4/super.rst.
type superblock []byte

func (s superblock) blank() bool { return !slices.ContainsFunc(s, func(b byte) bool { return b != 0 }) }
func (s superblock) hasErrors() bool {
	return s[1024+0x3a]&2 != 0 || binary.LittleEndian.Uint32(s[1024+0x194:]) > 0
}
func (s superblock) size() int64 { return int64(binary.LittleEndian.Uint32(s[1024+4:])) * block.Size }

// readSuperblock bypasses the page cache, so it fails if the device is dead.
func readSuperblock(device string) (superblock, error) {
	f, err := os.OpenFile(device, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	aligned, err := unix.Mmap(-1, 0, block.Size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return nil, err
	}
	defer unix.Munmap(aligned) //nolint:errcheck // it is mapped
	_, err = f.ReadAt(aligned, 0)
	return slices.Clone(aligned), err
}

func run(ctx context.Context, name string, args ...string) error {
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if exit, ok := errors.AsType[*exec.ExitError](err); err == nil || ok && name == "e2fsck" && exit.ExitCode() == 1 { // it has corrected errors
		return nil
	}
	return fmt.Errorf("run %s of e2fsprogs: %w: %.300s", name, err, strings.Join(strings.Fields(string(out)), " "))
}

// mount mounts the file system in a device file at point, and removes the file. If mayFormat is set, a blank device gets a file
// system of size bytes first.
func mount(ctx context.Context, file, point string, size int64, mayFormat bool) (*fileSystem, error) {
	f, err := os.OpenFile(file, os.O_RDWR, 0)
	if err == nil {
		defer f.Close()
	}
	if err := errors.Join(err, unmount(file), os.Remove(file), os.MkdirAll(point, 0o700)); err != nil {
		return nil, err
	}
	loop, err := loopdev.Attach(f, unix.LO_FLAGS_DIRECT_IO, block.Size)
	if err != nil {
		return nil, err
	}
	defer loop.Close()
	if err := requireFlushes(loop.Name()); err != nil {
		return nil, err
	}
	super, err := readSuperblock(loop.Name())
	switch {
	case err != nil:
	case super.blank() && mayFormat: // mke2fs writes the superblock last
		journal := fmt.Sprint("size=", min(maxJournal, size/16)>>20)
		err = run(ctx, "mke2fs", "-q", "-F", "-t", "ext4", "-T", "default", "-b", "4096", "-I", strconv.Itoa(inodeSize), "-m", "0",
			"-O", features, "-E", formatOptions, "-J", journal, loop.Name(), strconv.FormatInt(size/block.Size, 10))
	case super.hasErrors():
		err = run(ctx, "e2fsck", "-fp", loop.Name())
	}
	if err != nil {
		return nil, err
	}
	if err := unix.Mount(loop.Name(), point, "ext4", unix.MS_NODEV, mountOptions); err != nil {
		return nil, fmt.Errorf("mount the file system: %w", err)
	}
	return &fileSystem{point: point, device: loop.Name()}, nil
}

// requireFlushes checks that the kernel passes flushes on. A setting of an earlier user of the loop device could drop them.
func requireFlushes(device string) error {
	file := filepath.Join("/sys/block", filepath.Base(device), "queue/write_cache")
	if mode, err := os.ReadFile(file); err != nil || strings.HasPrefix(string(mode), "write back") {
		return err
	}
	return os.WriteFile(file, []byte("write back"), 0)
}

// mountedAt returns the file system at point, or nil.
func mountedAt(point string) (*fileSystem, error) {
	dir, err := filepath.EvalSymlinks(filepath.Dir(point))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	all, err := mountinfo.GetMounts(mountinfo.SingleEntryFilter(filepath.Join(dir, filepath.Base(point))))
	if len(all) == 0 {
		return nil, err
	}
	return &fileSystem{point: point, device: all[0].Source}, nil
}

// unmount detaches what is mounted at point, if anything.
func unmount(point string) error {
	if err := unix.Unmount(point, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("unmount %s: %w", point, err)
	}
	return nil
}

func syncFS(point string) error {
	f, err := os.Open(point)
	if err != nil {
		return err
	}
	defer f.Close()
	return os.NewSyscallError("sync "+point, unix.Syncfs(int(f.Fd())))
}

// dead reports whether the storage process no longer serves the device.
func (fs *fileSystem) dead() bool {
	_, err := readSuperblock(fs.device)
	var failed *os.PathError
	return errors.As(err, &failed) && failed.Op == "read"
}

// failed reports whether ext4 has met an error since its last check. It then refuses writes, which not all kernels show in the
// mount's flags.
func (fs *fileSystem) failed() bool { return fs.counts("errors_count") }

// attribute returns the path of a counter or setting of ext4.
func (fs *fileSystem) attribute(name string) string {
	return filepath.Join("/sys/fs/ext4", filepath.Base(fs.device), name)
}

// counts reports whether a counter of ext4 is above zero.
func (fs *fileSystem) counts(name string) bool {
	count, err := os.ReadFile(fs.attribute(name))
	return err == nil && string(count) != "0\n"
}

// writeOut starts to sync the file system if it has new data. Many apps never sync an upload, and the kernel would keep it only in
// memory for 30 s. A child process does it, because an agent cannot exit while it waits for a standby.
func (fs *fileSystem) writeOut() {
	if fs.counts("delayed_allocation_blocks") && fs.writingOut.CompareAndSwap(false, true) {
		go func() {
			defer fs.writingOut.Store(false)
			_ = exec.Command("sync", "--file-system", fs.point).Run() // the app's own syncs report the same error
		}()
	}
}

// CanGrow reports whether this process has the capability that the growth of a mounted file system needs.
func CanGrow() bool {
	has, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0)
	return has == 1
}

// grow grows the file system to size bytes while it is in use.
func (fs *fileSystem) grow(ctx context.Context, size int64) error {
	if size <= fs.size {
		return nil
	}
	super, err := readSuperblock(fs.device)
	if slack := int64(16 << 20); err == nil && super.size()+slack < size { // ext4 leaves out a last group that is too small
		if !CanGrow() {
			return errors.New("it cannot grow, because the agent lacks CAP_SYS_RESOURCE: grant that, or move the volume to a node that has it")
		}
		err = run(ctx, "resize2fs", fs.device, strconv.FormatInt(size/block.Size, 10))
	}
	if err == nil {
		fs.size = size
	}
	return err
}
