package recovery

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

const (
	// ProbePrefix is the range that a node reads to confirm its quorum. No stored key has this prefix.
	ProbePrefix = "\x00"
	// fullDisksKey is added to a worker's read of ProbePrefix. Its value is the time from FullDisks.Since.
	fullDisksKey = ProbePrefix + "full-disks"
	// fullProbes outlasts the transfer of leadership to a member that has free space.
	fullProbes = 6
)

// FullDisks tracks whether full disks keep the cluster from writing its state. A leader with a full disk
// refuses writes and transfers leadership, so the condition lasts only if no running member has free space.
// The zero value is ready to use, and it is safe for concurrent use.
type FullDisks struct {
	since atomic.Pointer[time.Time]
}

// Since reports whether the state cannot be written, and since when.
func (f *FullDisks) Since() (since time.Time, full bool) {
	if at := f.since.Load(); at != nil {
		return *at, true
	}
	return time.Time{}, false
}

// Follow probes the leader's disk once a second, until this member's own disk has free space or ctx ends.
// A probe that fails, as during an election, changes nothing.
func (f *FullDisks) Follow(ctx context.Context, ownFull func() bool, leaderFull func(context.Context) (bool, error)) {
	defer f.since.Store(nil)
	for inARow := 0; ownFull(); {
		switch full, err := leaderFull(ctx); {
		case err != nil:
		case full:
			if inARow++; inARow == fullProbes {
				now := time.Now()
				f.since.Store(&now)
			}
		default:
			inARow = 0
			f.since.Store(nil)
		}
		if pause.For(ctx, probeEvery) != nil {
			return
		}
	}
}

// Announce returns kv with this member's verdict added to reads of ProbePrefix. Workers make that read every
// second anyway, so they need no request of their own.
func (f *FullDisks) Announce(kv store.KV) store.KV { return announcer{KV: kv, disks: f} }

type announcer struct {
	store.KV
	disks *FullDisks
}

// Range implements store.KV.
func (a announcer) Range(ctx context.Context, prefix string) ([]store.Entry, int64, error) {
	entries, revision, err := a.KV.Range(ctx, prefix)
	if since, full := a.disks.Since(); full && err == nil && prefix == ProbePrefix {
		entries = append(entries, store.Entry{Key: fullDisksKey, Value: []byte(since.Format(time.RFC3339Nano))})
	}
	return entries, revision, err
}

// Adopt takes over a member's verdict from the entries that a worker has read at ProbePrefix.
func (f *FullDisks) Adopt(entries []store.Entry) {
	for _, e := range entries {
		if since, err := time.Parse(time.RFC3339Nano, string(e.Value)); e.Key == fullDisksKey && err == nil {
			f.since.Store(&since)
			return
		}
	}
	f.since.Store(nil)
}
