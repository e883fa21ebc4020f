package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"filippo.io/age"

	policy "github.com/holdfast/holdfast/internal/plan/backup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/objstore"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Destination is where a node uploads snapshots.
type Destination struct {
	Store      objstore.Store // nil if the node has none
	Recipients []age.Recipient
}

// upload is the outcome of the last attempt to upload a volume's snapshot.
type upload struct {
	taken   time.Time // of the snapshot that was stored
	retryAt time.Time // zero unless the attempt failed
}

// syncUploads uploads the newest snapshot of each of this node's volumes that asks for it.
func (k *Manager) syncUploads(ctx context.Context, snap *store.Snapshot) {
	for _, d := range policy.Jobs(snap) {
		b, last := k.record(snap, d), k.uploads[d.Volume.Name]
		if !d.Volume.Snapshots.Upload || b == nil || b.Snapshot == "" || b.Copy() || last.taken.Equal(b.Taken) && b.UploadFailed == "" || k.Now().Before(last.retryAt) {
			continue
		}
		err := k.upload(ctx, b, d.Volume.Snapshots.Keep)
		if ctx.Err() != nil {
			return
		}
		k.recordUpload(ctx, d, err)
		if k.uploads[b.Volume] = (upload{taken: b.Taken}); err == nil {
			continue
		}
		k.uploads[b.Volume] = upload{retryAt: k.Now().Add(retryAfter)}
		if k.Log.Warn("upload a snapshot", "volume", b.Volume, "err", err); last.retryAt.IsZero() {
			k.update(ctx, func(snap *store.Snapshot, tx *store.Tx) {
				tx.Event(holdfast.Event{
					Type: holdfast.SnapshotFailed, App: d.App, Node: k.Node,
					Message: fmt.Sprintf("node %s cannot upload the snapshots of volume %s: %v", snap.NodeName(k.Node), b.Volume, err),
				})
			})
		}
	}
}

// recordUpload stores the result of an upload in the volume's backup record.
func (k *Manager) recordUpload(ctx context.Context, d policy.Job, err error) {
	var why string
	if err != nil {
		why = err.Error()
	}
	k.update(ctx, func(snap *store.Snapshot, tx *store.Tx) {
		if was := k.record(snap, d); was != nil && was.UploadFailed != why {
			b := *was
			b.UploadFailed = why
			tx.Put(&b)
		}
	})
}

func (k *Manager) upload(ctx context.Context, b *holdfast.Backup, keep int) error {
	if k.Destination.Store == nil {
		return errors.New("its agent has no --backup-to")
	}
	// With the ID in the name, a new volume never rotates away the snapshots that it is to be restored from.
	files := objstore.Rotation{Store: k.Destination.Store, Folder: "volumes/" + b.Volume + "/" + b.VolumeID, Suffix: ".tar.zst.age", Keep: keep}
	if newest, err := files.Newest(ctx); err != nil || !newest.Before(b.Taken.Truncate(time.Second)) {
		return err
	}
	defer k.beginSending(b.Volume, b.Snapshot)()
	return files.Add(ctx, b.Taken, func(w io.Writer) error {
		return objstore.Seal(w, k.Destination.Recipients, func(w io.Writer) error { return k.Volumes.Export(ctx, b.Volume, b.Snapshot, w) })
	})
}
