package stateview

import (
	"context"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Static is a read-only state that never changes. It stands in for the cluster state until that is
// open.
type Static struct{ Snap *store.Snapshot }

// Snapshot returns the fixed snapshot.
func (p Static) Snapshot() *store.Snapshot { return p.Snap }

// Wait blocks until ctx is done.
func (p Static) Wait(ctx context.Context, _ int64) (*store.Snapshot, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// Update fails with ErrUnavailable.
func (p Static) Update(context.Context, func(*store.Snapshot, *store.Tx) error) error {
	return holdfast.Errorf(holdfast.ErrUnavailable, "the state is not open yet")
}
