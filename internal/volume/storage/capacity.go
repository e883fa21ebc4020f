package storage

import (
	"cmp"
	"context"
	"errors"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/diskspace"
	"github.com/holdfast/holdfast/internal/volume/block"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A volume may be larger than the disks of its copies. Filling it would then fill several disks at once, and cost the cluster its
// quorum. So each node reports how much its copy could hold, and the primary's file system hands out no more than that.

// inspectImages looks at the image file of each copy in st. If it was deleted, the copy fails: the storage process would notice only
// at the next write. Otherwise it sets the Capacity, but keeps that of the last report while it is close, to spare the store.
func (m *Manager) inspectImages(ctx context.Context, st *status) {
	snap := m.State.Snapshot()
	disk, err := diskspace.Of(m.VolumeDir)
	if err != nil {
		return // the node's own check reports that
	}
	room := disk.Free - disk.Reserve(diskspace.VolumeFiles)
	for _, rv := range snap.ReplicatedVolumes.All("") {
		c, open := st.Copies[rv.ID]
		if !open {
			continue
		}
		var image unix.Stat_t
		switch err := unix.Stat(filepath.Join(m.copyDir(rv), "image"), &image); {
		case errors.Is(err, unix.ENOENT) && (c.State == holdfast.MemberPrimary || c.State == holdfast.MemberStandby):
			go m.call(ctx, "/fail/"+rv.ID, "its files were deleted", nil) //nolint:errcheck // the next poll repeats it
		case err == nil:
			was := snap.CopyOn(rv, m.Node).Capacity
			if c.Capacity = max(image.Blocks*512+room, 1); was > 0 && max(c.Capacity-was, was-c.Capacity) < max(room, disk.Reserve(diskspace.VolumeFiles)/2)/8 {
				c.Capacity = was
			}
			st.Copies[rv.ID] = c
		}
	}
}

// capacity returns how many bytes enough copies could hold for flushes to return. A complete copy counts while its node restarts.
func capacity(snap *store.Snapshot, rv *holdfast.ReplicatedVolume) int64 {
	of := func(node string) int64 { return cmp.Or(snap.CopyOn(rv, node).Capacity, math.MaxInt64) } // or it is not measured yet
	all := []int64{of(rv.Primary)}
	for _, m := range rv.Members {
		if m.Node != rv.Primary && rv.Protected && snap.CopyOn(rv, m.Node).Position.Timeline > 0 {
			all = append(all, of(m.Node))
		}
	}
	needed := 2
	if rv.Replication.Durability == holdfast.DurabilityPreferred {
		needed = 1
	}
	slices.Sort(all)
	return all[max(0, len(all)-needed)]
}

// defaultReserve is the most blocks that ext4 reserves by itself.
const defaultReserve = 4096

// limit makes writes fail with ENOSPC before a copy takes more than capacity bytes. It reports whether that is less than the size.
func (fs *fileSystem) limit(capacity int64) (limited bool, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(fs.point, &st); err != nil {
		return false, os.NewSyscallError("statfs", err)
	}
	forFiles := max(0, capacity-maxJournal-int64(st.Files-st.Ffree)*inodeSize) / block.Size
	reserve := max(int64(st.Blocks)-forFiles, min(int64(st.Blocks)/50, defaultReserve))
	file, text := fs.attribute("reserved_clusters"), strconv.FormatInt(reserve, 10)
	was, err := os.ReadFile(file)
	if err == nil && strings.TrimSpace(string(was)) != text {
		err = os.WriteFile(file, []byte(text), 0)
	}
	return reserve > defaultReserve, err
}
