package block

import (
	"errors"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/diskspace"
	"github.com/holdfast/holdfast/internal/sys/durable"
)

// File is one of the sparse files of a copy. It is safe for concurrent use.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Sync() error
	Punch(offset, length int64) error // frees a range, which then reads as zeros
	Grow(size int64) error            // never shrinks the file
	Evict()                           // drops cached content, so that reads reach the disk
}

// Dir returns a function that opens the files of the copy in dir, and durably creates what is missing.
func Dir(dir string) func(name string) (File, error) {
	return func(name string) (File, error) {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, err
		}
		f, err := os.OpenFile(filepath.Join(dir, name), os.O_RDWR|os.O_CREATE|unix.O_NOATIME, 0o600)
		if err != nil {
			return nil, err
		}
		parent := filepath.Dir(dir)
		if err := errors.Join(durable.SyncDir(dir), durable.SyncDir(parent), durable.SyncDir(filepath.Dir(parent))); err != nil {
			return nil, errors.Join(err, f.Close())
		}
		if name == "image" {
			return newImageFile(f), nil
		}
		return diskFile{f}, nil
	}
}

type diskFile struct{ *os.File }

// call keeps the descriptor open while do runs.
func (f diskFile) call(op string, do func(fd int) error) error {
	raw, err := f.SyscallConn()
	if err == nil {
		if closed := raw.Control(func(fd uintptr) { err = do(int(fd)) }); closed != nil {
			err = closed
		}
	}
	if err != nil {
		return &os.PathError{Op: op, Path: f.Name(), Err: err}
	}
	return nil
}

func (f diskFile) Sync() error { return f.call("sync", unix.Fdatasync) }

func (f diskFile) Punch(offset, length int64) error {
	return f.call("punch a hole in", func(fd int) error {
		return unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, length)
	})
}

func (f diskFile) Grow(size int64) error {
	if info, err := f.Stat(); err != nil || info.Size() >= size {
		return err
	}
	return f.Truncate(size)
}

func (f diskFile) Evict() {
	_ = f.call("evict", func(fd int) error { return unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED) }) // it is only advice
}

// imageFile is the file that has the data.
type imageFile struct {
	diskFile
	keepFree int64 // bytes of the disk that it leaves to the cluster state
}

// newImageFile gives a copy more room if it opens on a disk where copies have already stopped.
func newImageFile(f *os.File) imageFile {
	disk, _ := diskspace.Of(f.Name()) // each write reports the error
	if keep := disk.Reserve(diskspace.Copies); disk.Free >= keep {
		return imageFile{diskFile{f}, keep}
	}
	return imageFile{diskFile{f}, disk.Reserve(diskspace.RecoveringCopy)}
}

const (
	largeWrite = 256 << 10 // the least size of a write that counts as bulk data, in bytes
	evictEvery = 8 << 20   // bytes of bulk data
)

var errAlmostFull = errors.New("the disk is almost full")

// WriteAt starts the writeback of large writes, so that no flush has much to do. It then keeps them from piling up in the page cache:
// the file system caches them on the primary, and nothing reads them on a standby.
func (f imageFile) WriteAt(p []byte, offset int64) (int, error) {
	if err := f.checkRoom(offset, int64(len(p))); err != nil {
		return 0, err
	}
	n, err := f.File.WriteAt(p, offset)
	if err == nil && n >= largeWrite {
		err = f.call("write back", func(fd int) error { return unix.SyncFileRange(fd, offset, int64(n), unix.SYNC_FILE_RANGE_WRITE) })
		if offset/evictEvery != (offset+int64(n))/evictEvery {
			f.Evict()
		}
	}
	return n, err
}

// checkRoom fails if a write would allocate space that must stay free, or if the image was deleted.
func (f imageFile) checkRoom(offset, length int64) error {
	if disk, err := diskspace.Of(f.Name()); err != nil || disk.Free >= f.keepFree {
		return err
	}
	if hole, err := f.Seek(offset, unix.SEEK_HOLE); err != nil || hole < offset+length {
		return errAlmostFull
	}
	return nil
}

// readSparse fills p from f, with zeros past its end.
func readSparse(f File, p []byte, offset int64) error {
	n, err := f.ReadAt(p, offset)
	if clear(p[n:]); errors.Is(err, io.EOF) {
		return nil
	}
	return err
}
