// Package recovery detects the loss of quorum and full disks, and recovers a cluster from a surviving
// member, from a backup, or at new addresses.
//
// Recovery and restore work the same way. The running agent stages an archive in its data directory
// and restarts. Each start applies a staged archive before the node contacts any other, so a crash
// at any point only repeats the work.
//
// May import package holdfast, sys/durable, sys/pause, cluster, image, ownership, store and
// libraries.
package recovery

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	probeEvery = time.Second
	probeRetry = 200 * time.Millisecond
	// staleAfter is longer than an election, so that the loss of the leader alone is not reported.
	staleAfter = 3 * time.Second
)

// Monitor tracks when a quorum last confirmed this node's state. The zero value is ready to use,
// and it is safe for concurrent use.
type Monitor struct {
	mu        sync.Mutex
	confirmed time.Time
	failing   bool
}

// Run calls read, a linearizable read, about once a second until ctx ends. The state must be current when Run is called.
func (m *Monitor) Run(ctx context.Context, read func(context.Context) error) error {
	m.record(nil)
	for wait := probeEvery; pause.For(ctx, pause.Aligned(wait)) == nil; {
		reading, cancel := context.WithTimeout(ctx, staleAfter)
		stop := context.AfterFunc(reading, func() { m.record(ErrNoQuorum) }) // read may ignore its deadline while the node's disk hangs
		err := cmp.Or(read(reading), reading.Err())
		stop()
		cancel()
		m.record(err)
		if wait = probeEvery; err != nil {
			wait = probeRetry
		}
	}
	return context.Cause(ctx)
}

func (m *Monitor) record(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failing = err != nil; !m.failing {
		m.confirmed = time.Now()
	}
}

// Stale reports whether the node has no quorum, at most 4 s after the loss, and when it last had one.
func (m *Monitor) Stale() (confirmed time.Time, stale bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.confirmed, m.failing && time.Since(m.confirmed) > staleAfter
}

// LastWritten returns the time of the newest heartbeat or event in snap; zero if it has none.
func LastWritten(snap *store.Snapshot) (last time.Time) {
	for _, n := range snap.Nodes.All("") {
		if n.Seen.After(last) {
			last = n.Seen
		}
	}
	for _, e := range snap.Events.All("") {
		if e.Time.After(last) {
			last = e.Time
		}
	}
	return last
}

// Frozen is a read-only store.KV of fixed entries: the state of a node that has started without quorum.
type Frozen []store.Entry

// ErrNoQuorum is returned by operations that need a quorum when the node has none.
var ErrNoQuorum = holdfast.Errorf(holdfast.ErrUnavailable, "this node has no quorum")

// Range implements store.KV.
func (f Frozen) Range(_ context.Context, prefix string) (entries []store.Entry, revision int64, _ error) {
	for _, e := range f {
		revision = max(revision, e.Revision)
		if strings.HasPrefix(e.Key, prefix) {
			entries = append(entries, e)
		}
	}
	return entries, revision, nil
}

// Watch implements store.KV. It delivers nothing.
func (Frozen) Watch(ctx context.Context, _ string, _ int64) (<-chan store.Batch, error) {
	none := make(chan store.Batch)
	context.AfterFunc(ctx, func() { close(none) })
	return none, nil
}

// Commit implements store.KV. It returns ErrNoQuorum.
func (Frozen) Commit(context.Context, []store.Condition, []store.Op) (int64, error) {
	return 0, ErrNoQuorum
}

// Grant implements store.KV. It returns ErrNoQuorum.
func (Frozen) Grant(context.Context, time.Duration) (store.Lease, error) { return nil, ErrNoQuorum }

// Close implements store.KV.
func (Frozen) Close() error { return nil }

// MarkStopped marks node's replicas as failed if snap shows them as started but they are not in
// running.
func MarkStopped(snap *store.Snapshot, tx *store.Tx, node string, running map[string]bool) {
	for id, st := range snap.Statuses.All("") {
		if st.Node == node && st.PID != 0 && !st.State.Ended() && !running[id] {
			ended := *st
			ended.State, ended.Ready, ended.PID, ended.Reason = holdfast.Failed, false, 0, "not running; it cannot be replaced without quorum"
			tx.Put(&ended)
		}
	}
}
