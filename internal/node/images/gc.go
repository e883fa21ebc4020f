package images

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

const (
	gcEvery = 10 * time.Minute
	// gcMinAge is how long an image stays though no release names it: plan, pull and image build get them ahead of a deploy.
	gcMinAge = 24 * time.Hour
	// lowDiskPercent is the percentage of the disk that is free when images go that could be pulled again.
	lowDiskPercent = 15
)

// CollectGarbage removes images that nothing needs again and again, until ctx ends: those of former builds, of which each change of a
// service leaves one, and those that a registry has, once their disk gets full.
func (m *Manager) CollectGarbage(ctx context.Context, dataDir string) error {
	for {
		gone, err := m.removeUnused(ctx, time.Now().Add(-gcMinAge), freePercent(dataDir) < lowDiskPercent)
		if err == nil && len(gone.Images) > 0 {
			names := gone.Images
			if len(names) > 3 {
				names = append(names[:3:3], fmt.Sprintf("%d more", len(names)-3))
			}
			err = m.state.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
				tx.Event(holdfast.Event{Type: holdfast.ImagesRemoved, Node: m.node, Message: fmt.Sprintf(
					"removed images that no release needs, %d MiB: %s", gone.Bytes>>20, strings.Join(names, ", "))})
				return nil
			})
		}
		if err != nil && ctx.Err() == nil {
			m.log.Warn("remove images that nothing needs", "err", err)
		}
		if err := pause.For(ctx, gcEvery); err != nil {
			return err
		}
	}
}

// freePercent is the percentage of a directory's disk that is free; 100 when that cannot be told.
func freePercent(dir string) uint64 {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil || st.Blocks == 0 {
		return 100
	}
	return 100 * st.Bavail / (st.Blocks - st.Bfree + st.Bavail) // as df does: some is kept for root
}

// removeUnused removes images from before the time given that no release in history names, so that none can go back to them: the built
// ones, and with pulled those that came from a registry. What was pushed, imported or named by a person stays: it may be nowhere else.
func (m *Manager) removeUnused(ctx context.Context, before time.Time, pulled bool) (image.Pruned, error) {
	all, err := m.store.List(ctx)
	if err != nil {
		return image.Pruned{}, err
	}
	used, spare := m.used(), map[string]bool{} // by name and by digest
	for _, img := range all {
		if (image.IsBuild(img.Ref) || pulled && !img.Brought) && img.Pulled.Before(before) && !used.keeps(img.Ref, img.Digest) {
			spare[img.Ref], spare[img.Digest] = true, true
		}
	}
	if len(spare) == 0 {
		return image.Pruned{}, nil
	}
	return m.store.Prune(ctx, func(ref, digest string) bool { return !spare[cmp.Or(ref, digest)] })
}
