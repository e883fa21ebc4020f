//go:build linux

package vm

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/vm/protocol"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Stats implements container.Runtime. A VM's CPU time, I/O and total memory are measured on the node. The guest reports the rest, including
// how much of that memory is the service's.
func (r *Runtime) Stats(ctx context.Context, id string) (container.Stats, error) {
	stats, err := r.Runtime.Stats(ctx, id)
	s, isVM := r.find(id)
	if err != nil || !isVM {
		return stats, err
	}
	if r.complete(s).Booting {
		return container.Stats{}, holdfast.Errorf(holdfast.ErrNotFound, "container %s is booting", id)
	}
	u, known := r.usage.LoadOrStore(id, new(usage))
	patience := 5 * time.Second
	if known { // callers read all containers in turn, so a slow guest must not hold them up
		patience = 50 * time.Millisecond
	}
	return merge(stats, u.(*usage).read(GuestOf(s.Sandbox), patience)), nil
}

// merge combines the outer container's figures with the guest's, which may be lies.
func merge(outer, inner container.Stats) container.Stats {
	within := func(n, most int64) int64 { return min(max(n, 0), most) }
	const maxCount = 1 << 32
	s := outer
	s.Memory = within(inner.Memory, outer.Memory)
	s.MemoryOverhead = outer.Memory - s.Memory
	s.MemoryLimit, s.MemoryPeak = within(inner.MemoryLimit, outer.MemoryLimit), within(inner.MemoryPeak, outer.MemoryLimit)
	s.PIDs = within(inner.PIDs, maxCount)
	s.OOMKills += within(inner.OOMKills, maxCount)
	s.Throttled = max(outer.Throttled, inner.Throttled)
	return s
}

// usage holds a guest's latest figures.
type usage struct {
	asking sync.Mutex
	latest atomic.Value // container.Stats
}

// read asks the guest, and returns the previous figures after patience. The call stays open until the guest responds or dies, so a hung
// guest delays only one reader.
func (u *usage) read(g Guest, patience time.Duration) container.Stats {
	if u.asking.TryLock() {
		waiting, done := context.WithTimeout(context.Background(), patience)
		go func() {
			defer done()
			defer u.asking.Unlock()
			if resp, err := g.call(context.Background(), protocol.Request{Op: protocol.Stats}, protocol.Streams{}); err == nil {
				u.latest.Store(resp.Stats)
			}
		}()
		<-waiting.Done()
	}
	stats, _ := u.latest.Load().(container.Stats)
	return stats
}
