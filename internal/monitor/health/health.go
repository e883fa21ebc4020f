// Package health checks a node's disks, and writes its holdfast.NodeHealth record, from which package plan/alert derives alerts.
package health

import (
	"context"
	"log/slog"
	"maps"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/cert"
	"github.com/holdfast/holdfast/internal/plan/alert"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/diskspace"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	every = 10 * time.Second
	// A disk is low once less than lowPercent of it is available, and until okPercent is.
	lowPercent, okPercent = 10, 15
)

// Probes measure a node.
type Probes struct {
	Disk        func() (diskspace.Space, error)
	Certificate func() (from, until time.Time)
	Hosts       func(context.Context) (map[string]cert.Validity, error) // the gateway's certificates
}

// Reporter keeps a node's record current. The zero value is ready to use.
type Reporter struct {
	backupError atomic.Pointer[string] // nil until the first result
	lastBackup  atomic.Int64           // Unix time
}

// BackedUp takes the result of a scheduled backup of the cluster, and the time of the newest one that is stored, if known.
// Both are zero if the node takes no backups.
func (r *Reporter) BackedUp(newest time.Time, err error) {
	if !newest.IsZero() {
		r.lastBackup.Store(newest.Unix())
	}
	var text string
	if err != nil {
		text = err.Error()
	}
	r.backupError.Store(&text)
}

// LastBackup returns the Unix time of the node's newest scheduled backup of the cluster, or 0 if none is known.
func (r *Reporter) LastBackup() int64 { return r.lastBackup.Load() }

// Run writes the record of node whenever it differs from the measurements, until ctx is done.
func (r *Reporter) Run(ctx context.Context, state *store.Store, node string, p Probes, log *slog.Logger) error {
	for pause.For(ctx, pause.Aligned(every)) == nil {
		writing, cancel := context.WithTimeout(ctx, every)
		err := state.Update(writing, func(snap *store.Snapshot, tx *store.Tx) error {
			was, ok := snap.Health.Get(node)
			if !ok {
				was = &holdfast.NodeHealth{Node: node}
			}
			if h := r.measure(writing, *was, p); h.DiskLow != was.DiskLow || h.BackupError != was.BackupError ||
				!h.Expires.Equal(was.Expires) || !maps.EqualFunc(h.HostsExpire, was.HostsExpire, time.Time.Equal) {
				tx.Put(&h)
			}
			return nil
		})
		if cancel(); err != nil && ctx.Err() == nil {
			log.Warn("report the node's health", "err", err)
		}
	}
	return context.Cause(ctx)
}

// measure updates h. What it cannot measure keeps its value, so that a restart resolves no alert.
func (r *Reporter) measure(ctx context.Context, h holdfast.NodeHealth, p Probes) holdfast.NodeHealth {
	if disk, err := p.Disk(); err == nil {
		h.DiskLow = 100*disk.Free < lowPercent*disk.Size || h.DiskLow && 100*disk.Free < okPercent*disk.Size
	}
	if text := r.backupError.Load(); text != nil {
		h.BackupError = *text
	}
	h.Expires = time.Time{}
	if from, until := p.Certificate(); alert.Overdue(from, until, time.Now()) {
		h.Expires = until
	}
	if hosts, err := p.Hosts(ctx); err == nil {
		h.HostsExpire = map[string]time.Time{}
		for host, v := range hosts {
			if alert.Overdue(v.From, v.Until, time.Now()) {
				h.HostsExpire[host] = v.Until
			}
		}
	}
	return h
}
