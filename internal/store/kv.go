// Package store holds the cluster state. It provides typed tables over a small key-value engine,
// immutable in-memory snapshots that follow every change, and optimistic transactions.
//
// The engines are store/etcd (durable, the default) and store/mem (tests and simulation). Both pass
// the contract tests in store/storetest.
//
// May import only package holdfast, sys/pause and libraries.
package store

import (
	"context"
	"time"
)

// KV is the storage engine. Keys are ordered byte strings. Each commit has a higher revision than
// all earlier ones. All methods are safe for concurrent use.
type KV interface {
	// Range returns all entries whose key starts with prefix, in key order, and the revision they are from.
	Range(ctx context.Context, prefix string) ([]Entry, int64, error)
	// Commit applies ops atomically if all conditions hold, and returns the new revision. The write
	// is durable on return. It returns holdfast.ErrConflict if a condition fails, and
	// ErrUnavailable if the outcome is unknown.
	Commit(ctx context.Context, conditions []Condition, ops []Op) (int64, error)
	// Watch delivers changes to keys with prefix, in order, starting at revision from. Each batch
	// is one commit. The channel is closed when ctx is done or the engine cannot continue without a
	// gap; the caller must then call Range again.
	Watch(ctx context.Context, prefix string, from int64) (<-chan Batch, error)
	// Grant creates a lease and renews it until ctx is done. The lease's keys are deleted when it
	// has not been renewed for ttl.
	Grant(ctx context.Context, ttl time.Duration) (Lease, error)
	Close() error
}

// Lease ties keys to the life of a process.
type Lease interface {
	ID() int64
	// Lost is closed when the lease expires by the local monotonic clock. That is no later than
	// other processes can see its keys deleted.
	Lost() <-chan struct{}
	// Revoke removes the lease and its keys now.
	Revoke(ctx context.Context) error
}

// Entry is a key with its value and the revision of its last change.
type Entry struct {
	Key      string
	Value    []byte
	Revision int64
}

// Condition holds when key's last change was at Revision; 0 means that the key does not exist.
type Condition struct {
	Key      string
	Revision int64
}

// Op puts Value at Key, or deletes Key if Value is nil. A nonzero Lease attaches the key to that
// lease.
type Op struct {
	Key   string
	Value []byte
	Lease int64
}

// Batch is what one commit changed. A deleted key has a nil Value.
type Batch struct {
	Revision int64
	Changes  []Entry
}
