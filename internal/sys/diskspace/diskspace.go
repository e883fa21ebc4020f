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

// A Writer is something that must stop before the disk is full. The least important one stops first, and the cluster state gets the rest.
type Writer int64

// The values are quarters of the disk's reserve, which is 5% of it and at most 1 GiB.
const (
	VolumeFiles    Writer = 8 // the file system of a replicated volume, so that a full volume can still fail over
	Snapshots      Writer = 4
	Copies         Writer = 2 // of replicated volumes
	RecoveringCopy Writer = 1 // one that has stopped, so that it can be resynchronized and files can be deleted
)

// Reserve returns how many bytes w must leave free.
func (s Space) Reserve(w Writer) int64 { return min(s.Size/20, 1<<30) * int64(w) / 4 }
