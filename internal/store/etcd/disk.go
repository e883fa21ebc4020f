package etcd

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/diskspace"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Disk space that is reserved or preallocated, because etcd exits the process if a write hits a
// full disk.
const (
	reserveBytes = segmentBytes + 8<<20 // below this, commits are refused
	aheadBytes   = 8 << 20              // preallocated past the end of the database file
)

// disk monitors the file system that holds the member's files.
type disk struct {
	dir    string
	db     string
	unlock func()

	full   atomic.Bool   // at the last measurement
	filled chan struct{} // signaled by each measurement that finds the disk full

	mu    sync.Mutex
	ahead int64 // offset up to which the database file is preallocated
}

func newDisk(dir string) *disk {
	return &disk{dir: dir, db: filepath.Join(dir, "etcd", "member", "snap", "db"), filled: make(chan struct{}, 1)}
}

// DiskFull reports whether this member had too little disk space to accept writes as the leader, when it last measured.
func (e *Engine) DiskFull() bool { return e.disk.full.Load() }

// DiskFilled delivers a value after DiskFull has become true. It supports one receiver.
func (e *Engine) DiskFilled() <-chan struct{} { return e.disk.filled }

// check returns ErrUnavailable when too little space is left to write safely.
func (d *disk) check() error {
	if err := d.need(reserveBytes); err != nil {
		return err
	}
	d.allocate()
	return nil
}

// need returns ErrUnavailable unless that many bytes are free.
func (d *disk) need(bytes int64) error {
	space, err := diskspace.Of(d.dir)
	if err != nil {
		return holdfast.Errorf(holdfast.ErrUnavailable, "%w", err)
	}
	d.record(space.Free < reserveBytes)
	if space.Free < bytes {
		return holdfast.Errorf(holdfast.ErrUnavailable,
			"disk of %s is full: %d KiB free, %d KiB needed to write state", d.dir, space.Free>>10, bytes>>10)
	}
	return nil
}

func (d *disk) record(full bool) {
	d.full.Store(full)
	if full {
		select {
		case d.filled <- struct{}{}:
		default:
		}
	}
}

// replaced restarts preallocation after the database file was replaced.
func (d *disk) replaced() {
	d.mu.Lock()
	d.ahead = 0
	d.mu.Unlock()
	d.allocate()
}

// allocate preallocates blocks past the end of the database file. File systems without fallocate
// rely on the free space reserve alone.
func (d *disk) allocate() {
	d.mu.Lock()
	defer d.mu.Unlock()
	info, err := os.Stat(d.db)
	if err != nil || info.Size()+aheadBytes/2 <= d.ahead {
		return
	}
	f, err := os.OpenFile(d.db, os.O_RDWR, 0)
	if err != nil {
		return
	}
	defer f.Close()
	d.ahead = info.Size() + aheadBytes
	_ = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, d.ahead)
}

// keepSpareSegment preallocates the file that etcd prepares as its next WAL segment. etcd deletes
// that file when it stops. At the next start it allocates the file again while it briefly frees the
// unused end of the current segment. On a full disk the two compete, and the start can fail.
func (d *disk) keepSpareSegment() {
	dir := filepath.Join(d.dir, "etcd", "member", "wal")
	_ = os.Remove(filepath.Join(dir, "1.tmp")) // left by a crash; etcd starts with 0.tmp
	f, err := os.OpenFile(filepath.Join(dir, "0.tmp"), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return // the member is new
	}
	defer f.Close()
	_ = unix.Fallocate(int(f.Fd()), 0, 0, segmentBytes)
}

// lockDir ensures that only one process runs a member in dir. etcd itself would block forever.
func lockDir(dir string) (unlock func(), err error) {
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, holdfast.Errorf(holdfast.ErrConflict, "it is in use by another process")
		}
		return nil, err
	}
	return func() { f.Close() }, nil
}
