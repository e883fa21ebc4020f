package backup

import (
	"context"
	"errors"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// reportBindings records the identity of each volume that was created on this node, and which of
// them are missing.
func (k *Manager) reportBindings(ctx context.Context, _ *store.Snapshot) {
	k.update(ctx, func(snap *store.Snapshot, tx *store.Tx) {
		for _, h := range snap.VolumeBindings.All("") {
			if h.Node != k.Node || h.Replicated {
				continue
			}
			if seen := k.observe(*h); seen != *h {
				tx.Put(&seen)
			}
		}
	})
}

// observe returns h with its identity and Missing updated from the disk.
func (k *Manager) observe(h holdfast.VolumeBinding) holdfast.VolumeBinding {
	sourceLost := h.ID == "" && h.Snapshot != "" && !k.Volumes.HasSnapshot(h.Volume, h.Snapshot) // first, as it may become the volume
	info, err := k.Volumes.Inspect(h.Volume)
	switch {
	case err != nil && !errors.Is(err, holdfast.ErrNotFound): // damaged, which volume ls and doctor report
	case err != nil || !info.Matches(h):
		h.Missing = h.ID != "" || volume.DeviceMissing(h) || sourceLost
	case len(info.DriverOpts) == 0:
		h.ID, h.Missing, h.Device, h.DeviceID = info.ID, false, "", ""
	default: // its data is elsewhere, and its own directory can be recreated
		if path, id := info.Device(); id != "" {
			h.Device, h.DeviceID = path, id
		}
		h.Missing = volume.DeviceMissing(h)
	}
	return h
}
