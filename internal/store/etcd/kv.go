package etcd

import (
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// kv implements store.KV over a client of an embedded or external etcd.
type kv struct {
	client *clientv3.Client
	// begin waits until a write is possible and returns the context for that write.
	begin func(context.Context) (context.Context, context.CancelFunc, error)
	// broken is closed when etcd has failed permanently, and cause returns the reason. It may be
	// nil.
	broken <-chan struct{}
	cause  func() error

	compacted  atomic.Int64 // revision
	written    atomic.Int64 // bytes, since the last compaction
	compacting atomic.Bool
	mu         sync.Mutex // orders spawn and Close
	work       sync.WaitGroup
	closing    context.Context
	close      context.CancelFunc
}

// spawn runs f in a goroutine. Close waits for it, unless Close was called before.
func (k *kv) spawn(f func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closing.Err() == nil {
		k.work.Go(f)
	} else {
		go f()
	}
}

// stop cancels background work without waiting. It reports whether it was called before.
func (k *kv) stop() (again bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	again = k.closing.Err() != nil
	k.close()
	return again
}

// usable returns ErrUnavailable if etcd has failed or is closed.
func (k *kv) usable() error {
	select {
	case <-k.broken:
		return holdfast.Errorf(holdfast.ErrUnavailable, "state store has stopped: %w", k.cause())
	case <-k.closing.Done():
		return holdfast.Errorf(holdfast.ErrUnavailable, "state store is closed")
	default:
		return nil
	}
}

// Range implements store.KV.
func (k *kv) Range(ctx context.Context, prefix string) ([]store.Entry, int64, error) {
	if err := k.usable(); err != nil {
		return nil, 0, err
	}
	resp, err := k.client.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return nil, 0, kindOf(ctx, err)
	}
	out := make([]store.Entry, len(resp.Kvs))
	for i, kv := range resp.Kvs {
		out[i] = entryOf(kv)
	}
	return out, resp.Header.Revision, nil
}

// Commit implements store.KV.
func (k *kv) Commit(ctx context.Context, conditions []store.Condition, ops []store.Op) (int64, error) {
	if err := k.usable(); err != nil {
		return 0, err
	}
	writing, done, err := k.begin(ctx)
	if err != nil {
		return 0, err
	}
	defer done()
	resp, err := k.client.Txn(writing).If(compares(conditions)...).Then(requests(ops)...).Commit()
	if err != nil {
		return 0, k.writeError(ctx, writing, err)
	}
	if !resp.Succeeded {
		return 0, holdfast.Errorf(holdfast.ErrConflict, "the state has changed")
	}
	k.compactAt(resp.Header.Revision, valueBytes(ops))
	return resp.Header.Revision, nil
}

func compares(conditions []store.Condition) []clientv3.Cmp {
	out := make([]clientv3.Cmp, len(conditions))
	for i, c := range conditions {
		out[i] = clientv3.Compare(clientv3.ModRevision(c.Key), "=", c.Revision)
	}
	return out
}

func requests(ops []store.Op) []clientv3.Op {
	out := make([]clientv3.Op, len(ops))
	for i, op := range ops {
		switch {
		case op.Value == nil:
			out[i] = clientv3.OpDelete(op.Key)
		case op.Lease != 0:
			out[i] = clientv3.OpPut(op.Key, string(op.Value), clientv3.WithLease(clientv3.LeaseID(op.Lease)))
		default:
			out[i] = clientv3.OpPut(op.Key, string(op.Value))
		}
	}
	return out
}

// Watch implements store.KV.
func (k *kv) Watch(ctx context.Context, prefix string, from int64) (<-chan store.Batch, error) {
	if err := k.usable(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	in := k.client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(from))
	out := make(chan store.Batch, 16)
	k.spawn(func() {
		defer close(out)
		defer cancel()
		k.deliver(ctx, in, out)
	})
	return out, nil
}

func (k *kv) deliver(ctx context.Context, in clientv3.WatchChan, out chan<- store.Batch) {
	for {
		select {
		case resp, open := <-in:
			if !open || resp.Err() != nil || !k.send(ctx, resp.Events, out) {
				return
			}
		case <-ctx.Done():
			return
		case <-k.closing.Done():
			return
		case <-k.broken:
			return
		}
	}
}

// send passes events on, one batch per revision; etcd never splits a revision between two responses.
func (k *kv) send(ctx context.Context, events []*clientv3.Event, out chan<- store.Batch) bool {
	for len(events) > 0 {
		batch := store.Batch{Revision: events[0].Kv.ModRevision}
		for len(events) > 0 && events[0].Kv.ModRevision == batch.Revision {
			batch.Changes = append(batch.Changes, changeOf(events[0]))
			events = events[1:]
		}
		select {
		case out <- batch:
		case <-ctx.Done():
			return false
		case <-k.closing.Done():
			return false
		}
	}
	return true
}

func changeOf(ev *clientv3.Event) store.Entry {
	entry := entryOf(ev.Kv)
	if ev.Type == clientv3.EventTypeDelete {
		entry.Value = nil
	}
	return entry
}

func entryOf(kv *mvccpb.KeyValue) store.Entry {
	value := kv.Value
	if value == nil {
		value = []byte{}
	}
	return store.Entry{Key: string(kv.Key), Value: value, Revision: kv.ModRevision}
}

// compactAt periodically compacts old revisions, so that the database stays about as large as the
// state. revision and size describe the latest commit. After compactBytes of writes it keeps no
// history, and lagging watchers reload the state.
func (k *kv) compactAt(revision, size int64) {
	written := k.written.Add(size)
	bySize := written >= compactBytes
	if !bySize && revision-k.compacted.Load() < compactEvery+historyRevisions || !k.compacting.CompareAndSwap(false, true) {
		return
	}
	k.spawn(func() {
		defer k.compacting.Store(false)
		to := revision - historyRevisions
		if bySize {
			to = revision
		}
		_, err := k.client.Compact(k.closing, to)
		if err == nil || errors.Is(err, rpctypes.ErrCompacted) {
			k.compacted.Store(to)
			k.written.Add(-written)
		}
	})
}

// errTimeout is returned for a write that timed out inside etcd.
var errTimeout = holdfast.Errorf(holdfast.ErrUnavailable, "the state store took too long; the change may or may not have been written")

// writeError translates err from a failed write. ctx is the caller's context, and writing is the
// one from begin.
func (k *kv) writeError(ctx, writing context.Context, err error) error {
	if failed := k.usable(); failed != nil {
		return failed
	}
	if ctx.Err() == nil && writing.Err() != nil {
		return context.Cause(writing)
	}
	for _, late := range []error{rpctypes.ErrTimeout, rpctypes.ErrTimeoutDueToLeaderFail, rpctypes.ErrTimeoutDueToConnectionLost} {
		if errors.Is(err, late) {
			return errTimeout
		}
	}
	return kindOf(ctx, err)
}

// kindOf assigns an error kind to err.
func kindOf(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.Is(err, rpctypes.ErrRequestTooLarge), errors.Is(err, rpctypes.ErrTooManyOps),
		errors.Is(err, rpctypes.ErrDuplicateKey):
		return holdfast.Errorf(holdfast.ErrInvalid, "write state: %w", err)
	case errors.Is(err, rpctypes.ErrNoSpace):
		return holdfast.Errorf(holdfast.ErrUnavailable, "state store has reached its size limit: %w", err)
	}
	return holdfast.Errorf(holdfast.ErrUnavailable, "state store: %w", err)
}

func seconds(d float64) int64 { return int64(math.Ceil(d)) }
