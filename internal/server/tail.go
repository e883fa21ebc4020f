package server

import (
	"context"

	"github.com/holdfast/holdfast/internal/store"
)

// tailTable emits the newest tail matching records of a table, or all if tail is negative. With follow it then emits new
// records. It finds those by comparing keys, because records from different nodes' clocks may not arrive in ID order.
func tailTable[T any](ctx context.Context, state State, of func(*store.Snapshot) store.Table[T], wanted func(*T) bool,
	tail int, follow bool, emit func(T) error,
) error {
	snap := state.Snapshot()
	table := of(snap)
	fresh, seen := unseen(table, nil, wanted)
	if tail >= 0 && len(fresh) > tail {
		fresh = fresh[len(fresh)-tail:]
	}
	for {
		for _, r := range fresh {
			if err := emit(*r); err != nil {
				return err
			}
		}
		if !follow {
			return nil
		}
		var err error
		if snap, err = state.Wait(ctx, snap.Revision); err != nil {
			return err
		}
		if fresh = nil; of(snap) != table {
			table = of(snap)
			fresh, seen = unseen(table, seen, wanted)
		}
	}
}

// unseen returns the matching records that are not in seen, and all keys of the table.
func unseen[T any](table store.Table[T], seen map[string]bool, wanted func(*T) bool) (fresh []*T, all map[string]bool) {
	all = make(map[string]bool, table.Len())
	for key, r := range table.All("") {
		all[key] = true
		if !seen[key] && wanted(r) {
			fresh = append(fresh, r)
		}
	}
	return fresh, all
}
