//go:build linux

package native

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// topDir is FS_TOPDIR_FL of linux/fs.h: what is made in the directory has nothing to do with each other.
const topDir = 0x00020000

// spread makes ext4 put each new directory in dir into another part of the disk. It never gives an inode away that was
// deleted in the last minute, but looks at each of those of its part of the disk to find that out: where containers come
// and go fast, about a third of our system time went into that. Other file systems know no such flag.
func spread(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("open directory: %w", err)
	}
	defer f.Close()
	flags, err := unix.IoctlGetInt(int(f.Fd()), unix.FS_IOC_GETFLAGS)
	if err != nil || flags&topDir != 0 {
		return nil //nolint:nilerr // a file system without flags
	}
	_ = unix.IoctlSetPointerInt(int(f.Fd()), unix.FS_IOC_SETFLAGS, flags|topDir) // it only costs time
	return nil
}
