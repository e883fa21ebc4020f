package server

import (
	"context"

	"github.com/holdfast/holdfast/internal/store"
)

// recount emits the records of a table that are wanted, the newest tail of them at most (below 0: all), and with follow each
// that the snapshots to come hold and those before did not: records of several nodes' clocks need not come in the order of
// their IDs.
func recount[T any](ctx context.Context, state State, of func(*store.Snapshot) store.Table[T], wanted func(*T) bool,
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

// unseen returns the records that are wanted and were not seen, and all keys of the table.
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
