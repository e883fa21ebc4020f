package usage

import (
	"context"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Stats reads what a replica uses.
type Stats interface {
	Stats(ctx context.Context, replica string) (container.Stats, error)
}

// readings samples this node's replicas repeatedly. It is not safe for concurrent use.
type readings struct {
	node   string
	stats  Stats
	before map[string]container.Stats // by replica
}

// reading is what one replica uses.
type reading struct {
	*holdfast.Replica
	container.Stats
	cores float64 // average since the previous reading
	first bool    // there was no previous reading, so cores is 0
}

// read yields a reading of each running replica on this node that should run and that want selects.
func (r *readings) read(ctx context.Context, snap *store.Snapshot, want func(*holdfast.Replica) bool, yield func(reading)) {
	now := map[string]container.Stats{}
	for id, rep := range snap.Replicas.All("") {
		if rep.Node != r.node || rep.Desired != holdfast.Run || !want(rep) {
			continue
		}
		st, err := r.stats.Stats(ctx, id)
		if err != nil {
			continue // not started yet, or exited
		}
		now[id] = st
		next := reading{Replica: rep, Stats: st, first: true}
		if was, ok := r.before[id]; ok && st.Time.After(was.Time) {
			next.cores, next.first = (st.CPU-was.CPU).Seconds()/st.Time.Sub(was.Time).Seconds(), false
		}
		yield(next)
	}
	r.before = now
}
