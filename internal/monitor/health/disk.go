package health

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/pause"
)

const (
	probeFile  = ".disk-probe"
	probeEvery = 2 * time.Second
	// A disk hangs if a probe is outstanding and the device has written nothing for hungAfter. One that keeps writing is busy, and has
	// until starvedAfter.
	hungAfter    = 5 * time.Second
	starvedAfter = time.Minute
	// An outstanding probe's time is counted in steps, so that a pause of this process does not count against the disk.
	probeStep = 250 * time.Millisecond
)

// Disk checks that the file system of a directory completes synchronous writes.
type Disk struct {
	Dir string
	// Parent, if set, is a directory that another Disk checks. Dir is then checked only while it is on a different mount.
	Parent string

	problem atomic.Pointer[string]
	device  atomic.Uint64 // of Dir
}

// Problem returns why the disk does not work, or "". known is false until the first check has a result. It does not block.
func (d *Disk) Problem() (problem string, known bool) {
	if p := d.problem.Load(); p != nil {
		return *p, true
	}
	return "", false
}

// Run checks the disk until ctx is done. It returns even if a write hangs.
func (d *Disk) Run(ctx context.Context) { d.watch(ctx, d.probe, d.sectorsWritten) }

// watch calls probe repeatedly, one call at a time. progress returns a value that changes whenever the device completes a write.
func (d *Disk) watch(ctx context.Context, probe func() error, progress func() string) {
	for {
		done := make(chan error, 1)
		go func() { done <- probe() }()
		err := d.await(ctx, done, progress)
		if ctx.Err() != nil {
			return
		}
		d.problem.Store(new(d.describe(err)))
		if pause.For(ctx, pause.Aligned(probeEvery)) != nil {
			return
		}
	}
}

// await returns the result of a probe, and meanwhile reports the disk if it hangs.
func (d *Disk) await(ctx context.Context, done <-chan error, progress func() string) error {
	var waited, idle time.Duration
	for last := ""; ; {
		select {
		case err := <-done:
			return err
		case <-ctx.Done():
			return nil
		case <-time.After(probeStep):
		}
		if now := progress(); now != last {
			last, idle = now, 0
		}
		if waited, idle = waited+probeStep, idle+probeStep; idle >= hungAfter || waited >= starvedAfter {
			d.problem.Store(new("the disk of " + d.Dir + " does not complete writes"))
		}
	}
}

// describe returns the problem that a probe's error shows. A full disk has its own alert, and the other errors are not the disk's.
func (d *Disk) describe(err error) string {
	switch {
	case errors.Is(err, unix.EROFS):
		return "the disk of " + d.Dir + " is read-only"
	case errors.Is(err, unix.EIO), errors.Is(err, unix.EUCLEAN), errors.Is(err, unix.EBADMSG), errors.Is(err, unix.ESTALE), errors.Is(err, unix.ENOTCONN):
		return "the disk of " + d.Dir + " returns I/O errors"
	}
	return ""
}

// probe overwrites one block and flushes it. It keeps no file open, which would prevent unmounting.
func (d *Disk) probe() error {
	var own, parent unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, d.Dir, 0, unix.STATX_MNT_ID, &own); err != nil {
		return &fs.PathError{Op: "statx", Path: d.Dir, Err: err}
	}
	if d.Parent != "" && unix.Statx(unix.AT_FDCWD, d.Parent, 0, unix.STATX_MNT_ID, &parent) == nil && own.Mnt_id == parent.Mnt_id {
		return nil
	}
	d.device.Store(unix.Mkdev(own.Dev_major, own.Dev_minor))
	f, err := os.OpenFile(filepath.Join(d.Dir, probeFile), os.O_WRONLY|os.O_CREATE|unix.O_DSYNC|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write([]byte{'\n'})
	return errors.Join(err, f.Close())
}

// sectorsWritten returns the block device's counter. It is "" for file systems that show no device, such as Btrfs, ZFS and NFS.
func (d *Disk) sectorsWritten() string {
	dev := d.device.Load()
	text, _ := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(dev), unix.Minor(dev)))
	if fields := strings.Fields(string(text)); len(fields) > 6 {
		return fields[6]
	}
	return ""
}
