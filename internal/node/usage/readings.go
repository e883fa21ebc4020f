package usage

import (
	"context"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/store"
)

// Stats reads what a replica uses.
type Stats interface {
	Stats(ctx context.Context, replica string) (container.Stats, error)
}

// readings reads again and again what the replicas of this node use. Not safe for concurrent use.
type readings struct {
	node   string
	stats  Stats
	before map[string]container.Stats // by replica
}

// reading is what one replica uses.
type reading struct {
	*holdfast.Replica
	container.Stats
	cores float64 // on average since the reading before
	first bool    // there was none: cores is 0
}

// read yields a reading of each replica of snap that is to run here, that runs, and that want returns true for.
func (r *readings) read(ctx context.Context, snap *store.Snapshot, want func(*holdfast.Replica) bool, yield func(reading)) {
	now := map[string]container.Stats{}
	for id, rep := range snap.Replicas.All("") {
		if rep.Node != r.node || rep.Desired != holdfast.Run || !want(rep) {
			continue
		}
		st, err := r.stats.Stats(ctx, id)
		if err != nil {
			continue // not started yet, or ended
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
