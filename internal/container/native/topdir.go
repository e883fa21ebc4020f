//go:build linux

package native

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// topDir is FS_TOPDIR_FL from linux/fs.h. It marks a directory's children as unrelated.
const topDir = 0x00020000

// markTopDir makes ext4 spread the new subdirectories of dir across block groups. ext4 avoids
// reusing inodes deleted in the last minute, and scans all of those in a group on each allocation.
// With high container churn, that took about a third of the runtime's system time. Other file
// systems do not have the flag.
func markTopDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("open directory: %w", err)
	}
	defer f.Close()
	flags, err := unix.IoctlGetInt(int(f.Fd()), unix.FS_IOC_GETFLAGS)
	if err != nil || flags&topDir != 0 {
		return nil //nolint:nilerr // a file system without flags
	}
	_ = unix.IoctlSetPointerInt(int(f.Fd()), unix.FS_IOC_SETFLAGS, flags|topDir) // only an optimization
	return nil
}
