package stateview

import (
	"context"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
)

// Static is the state as far as it is remembered.
type Static struct{ Snap *store.Snapshot }

func (p Static) Snapshot() *store.Snapshot { return p.Snap }

func (p Static) Wait(ctx context.Context, _ int64) (*store.Snapshot, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func (p Static) Update(context.Context, func(*store.Snapshot, *store.Tx) error) error {
	return holdfast.Errorf(holdfast.ErrUnavailable, "the state is not open yet")
}
