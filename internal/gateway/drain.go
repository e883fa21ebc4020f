package gateway

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/handover"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// drainPause is how long a change of an in-flight count is delayed for batching. A drop to zero is
// written at once.
const drainPause = 100 * time.Millisecond

// drainRetry is the delay before a failed write of drain records is retried.
const drainRetry = 500 * time.Millisecond

// drainer confirms in the store which replicas this gateway no longer routes to.
type drainer struct {
	cfg      Config
	set      *upstream.Set
	seen     map[string]bool                            // replicas already known to be draining; used only by follow
	now      chan struct{}                              // write at once
	soon     chan struct{}                              // write within drainPause
	previous atomic.Pointer[handover.Message]           // in-flight counts of the previous gateway; nil if there is none
	unsaved  func(replica string) func(context.Context) // see sessions.unsaved
	saving   sync.Map                                   // replicas that must save sessions before they stop
}

func newDrainer(cfg Config, set *upstream.Set, unsaved func(replica string) func(context.Context)) *drainer {
	d := &drainer{
		cfg: cfg, set: set, seen: map[string]bool{}, now: make(chan struct{}, 1), soon: make(chan struct{}, 1), unsaved: unsaved,
	}
	if cfg.Inherited != nil {
		d.previous.Store(&handover.Message{Revision: -1}) // not known yet
	}
	return d
}

func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// follow starts tracking the replicas that are draining in t, which was just applied.
func (d *drainer) follow(ctx context.Context, t *route.Table) {
	present := make(map[string]bool, len(t.Replicas))
	for _, r := range t.Replicas {
		present[r.ID] = true
		if r.Phase < route.Draining { // includes replicas whose node has recovered
			delete(d.seen, r.ID)
			continue
		}
		if d.seen[r.ID] {
			continue
		}
		d.seen[r.ID] = true
		d.notice(ctx, r.ID)
	}
	for id := range d.seen {
		if !present[id] {
			delete(d.seen, id)
		}
	}
	notify(d.now)
}

func (d *drainer) notice(ctx context.Context, id string) {
	rep := d.set.Replica(id)
	if rep == nil {
		return
	}
	if wait := d.unsaved(id); wait != nil {
		d.saving.Store(id, true)
		go func() {
			wait(ctx)
			d.saving.Delete(id)
			notify(d.now)
		}()
	}
	rep.OnDecrease(func(n int) {
		if n == 0 {
			notify(d.now)
		} else {
			notify(d.soon)
		}
		if d.cfg.OnDrain != nil {
			d.cfg.OnDrain(id, n)
		}
	})
	if d.cfg.OnDrain != nil {
		d.cfg.OnDrain(id, rep.InFlight())
	}
}

// run writes drain records until ctx is done.
func (d *drainer) run(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-d.soon:
			timer.Reset(drainPause)
			continue
		case <-d.now:
		case <-timer.C:
		case <-ctx.Done():
			return
		}
		if err := d.write(ctx); err != nil && ctx.Err() == nil {
			d.cfg.Log.Warn("write drain records", "err", err)
			timer.Reset(drainRetry)
		}
	}
}

func (d *drainer) write(ctx context.Context) error {
	if plan := planDrains(d.cfg.State.Snapshot(), d.cfg.NodeID, d.inFlight); plan.empty() {
		return nil
	}
	return d.cfg.State.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		plan := planDrains(snap, d.cfg.NodeID, d.inFlight)
		for _, drain := range plan.put {
			drain.Changed = d.cfg.Now()
			tx.Put(drain)
		}
		for _, drain := range plan.remove {
			tx.Delete(drain)
		}
		return nil
	})
}

// inFlight returns the in-flight count of a replica that this gateway no longer routes to. ok is
// false while the replica may still receive traffic.
func (d *drainer) inFlight(id string) (n int, ok bool) {
	revision := d.set.View().Table.Revision
	rep := d.set.Replica(id)
	if rep == nil || rep.Leaving().Err() == nil {
		return 0, false
	}
	n = rep.InFlight()
	if _, saving := d.saving.Load(id); saving {
		n++
	}
	former := d.previous.Load()
	switch {
	case former == nil:
		return n, true
	case former.Revision < revision: // the previous gateway may still route to the replica
		return 0, false
	}
	return n + former.InFlight[id], true
}

// inherit records the in-flight counts of the previous gateway. A nil m means that it has exited.
func (d *drainer) inherit(m *handover.Message) {
	d.previous.Store(m)
	notify(d.now)
}

// drainPlan lists the changes to one gateway's drain records.
type drainPlan struct{ put, remove []*holdfast.Drain }

func (p drainPlan) empty() bool { return len(p.put)+len(p.remove) == 0 }

// planDrains reconciles node's drain records with the in-flight counts. Each draining replica gets
// a record, and records of deleted replicas are removed. A stopped replica keeps an existing
// record, with a count of 0, but gets no new one.
func planDrains(snap *store.Snapshot, node string, inFlight func(replica string) (int, bool)) drainPlan {
	var p drainPlan
	for _, rep := range snap.Replicas.All("") {
		n, ok := inFlight(rep.ID)
		if !ok {
			continue
		}
		old, has := snap.Drains.Get(rep.ID + "/" + node)
		status, _ := snap.Statuses.Get(rep.ID)
		if ended := status != nil && status.State.Ended(); ended && !has {
			continue
		}
		if !has || old.InFlight != n {
			p.put = append(p.put, &holdfast.Drain{Replica: rep.ID, Node: node, InFlight: n})
		}
	}
	for _, old := range snap.Drains.All("") {
		if _, there := snap.Replicas.Get(old.Replica); !there && old.Node == node {
			p.remove = append(p.remove, old)
		}
	}
	return p
}
