// Package diskspace measures the free space of a file system.
package diskspace

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// Space is the usage of a file system.
type Space struct {
	Free, Size   int64 // bytes; like df's percentage, they ignore the blocks that are reserved for root
	InodePercent int   // in use; 0 if the file system has no limit
}

// Of measures the file system that has path.
func Of(path string) (Space, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(path, &st); err != nil {
		return Space{}, fmt.Errorf("measure the disk of %s: %w", path, err)
	}
	return Space{
		Free: int64(st.Bavail) * st.Bsize, Size: int64(st.Blocks-st.Bfree+st.Bavail) * st.Bsize,
		InodePercent: int(100 * (st.Files - st.Ffree) / max(st.Files, 1)),
	}, nil
}

// Reserve returns the free space below which the disk counts as almost full: 5% of it, and at most 1 GiB.
func (s Space) Reserve() int64 { return min(s.Size/20, 1<<30) }
