package gateway

import (
	"context"
	"maps"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// occupancyEvery is how often the gateway counts clients. It limits the writes to the store, however fast they come and go.
const occupancyEvery = time.Second

// reportOccupancy keeps this node's holdfast.Occupancy up to date until ctx is done.
func (g *Gateway) reportOccupancy(ctx context.Context) {
	for pause.For(ctx, pause.Aligned(occupancyEvery)) == nil {
		now := &holdfast.Occupancy{Node: g.cfg.NodeID}
		if g.Table().KeepsClients {
			now.Clients = g.countClients(ctx)
		}
		was, there := g.cfg.State.Snapshot().Occupancies.Get(now.Node)
		if ctx.Err() != nil || !there && len(now.Clients) == 0 || there && maps.Equal(was.Clients, now.Clients) {
			continue
		}
		err := g.cfg.State.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
			if len(now.Clients) == 0 {
				tx.Delete(now)
			} else {
				tx.Put(now)
			}
			return nil
		})
		if err != nil && ctx.Err() == nil {
			g.cfg.Log.Debug("write occupancy", "err", err) // as long as there is no quorum
		}
	}
}

func (g *Gateway) countClients(ctx context.Context) map[string]int {
	clients := g.loops.Occupancy(ctx)
	for _, r := range g.Table().Replicas {
		if rep := g.sessions.replica(r.ID); r.KeepsClients && rep != nil && rep.Upgraded.Load() > 0 {
			clients[r.ID] += int(rep.Upgraded.Load())
		}
	}
	return clients
}
