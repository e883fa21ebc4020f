package manager

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/diskspace"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	gcEvery = 10 * time.Minute
	// gcMinAge is how long an unreferenced image is kept. plan, pull and image build fetch images
	// ahead of a deploy.
	gcMinAge = 24 * time.Hour
	// lowDiskPercent is the free disk space below which images that can be pulled again are
	// removed.
	lowDiskPercent = 15
)

// CollectGarbage periodically removes unreferenced images, until ctx is done. Old builds are always
// removed; each change of a service leaves one. Pulled images are removed only when dataDir's disk
// is nearly full.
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
					"removed unused images, %d MiB: %s", gone.Bytes>>20, strings.Join(names, ", "))})
				return nil
			})
		}
		if err != nil && ctx.Err() == nil {
			m.log.Warn("remove unused images", "err", err)
		}
		if err := pause.For(ctx, gcEvery); err != nil {
			return err
		}
	}
}

// freePercent returns the free space of a directory's disk in percent, or 100 if it is unknown.
func freePercent(dir string) int64 {
	disk, err := diskspace.Of(dir)
	if err != nil || disk.Size == 0 {
		return 100
	}
	return 100 * disk.Free / disk.Size
}

// removeUnused removes images older than before that no release in history references, so that no
// rollback needs them. It removes built images and, if pulled is set, images from a registry.
// Images that a user pushed, imported or tagged stay, because this may be their only copy.
func (m *Manager) removeUnused(ctx context.Context, before time.Time, pulled bool) (image.Pruned, error) {
	all, err := m.store.List(ctx)
	if err != nil {
		return image.Pruned{}, err
	}
	used, spare := m.used(), map[string]bool{} // by name and by digest
	for _, img := range all {
		if (image.IsBuild(img.Ref) || pulled && !img.Imported) && img.Pulled.Before(before) && !used.keeps(img.Ref, img.Digest) {
			spare[img.Ref], spare[img.Digest] = true, true
		}
	}
	if len(spare) == 0 {
		return image.Pruned{}, nil
	}
	return m.store.Prune(ctx, func(ref, digest string) bool { return !spare[cmp.Or(ref, digest)] })
}
