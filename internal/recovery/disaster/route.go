package disaster

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// route calls Route with a member's own copy of the state, once mayRoute allows it. snap is that copy, in which the replicas that a
// reboot has killed are marked as failed. A worker has no copy.
func (l LocalAPI) route(ctx context.Context, snap *store.Snapshot) error {
	engine := l.Cluster.BootedEngine()
	if engine == nil {
		return nil
	}
	applied := engine.Applied()
	for !mayRoute(snap, applied, recovery.AskPeers(ctx, l.Cluster.Credentials(), snap)) {
		if err := pause.For(ctx, time.Second); err != nil {
			return err
		}
	}
	entries, err := engine.Local(ctx)
	if err != nil {
		return err
	}
	// The gateway must not see those replicas as ready. It gets their statuses back when the agent reports them.
	entries = slices.DeleteFunc(entries, func(e store.Entry) bool {
		if store.TableOf(e.Key) != "statuses" {
			return false
		}
		st, ok := snap.Statuses.Get(e.Key[strings.LastIndexByte(e.Key, '/')+1:])
		return ok && st.Node == l.Node.ID && st.State.Ended()
	})
	authority, err := cluster.ReadAuthority(l.Cluster.Config().ClusterDir())
	if err != nil {
		return err
	}
	return l.Route(ctx, snap, store.Encrypt(recovery.Frozen(entries), authority.StateKeys()))
}

// mayRoute reports whether a gateway should serve from snap, a member's state with the given applied index. No responding peer may
// know of a newer state, in which an address could belong to another service. One of them must run a ready replica, because clients
// try another node after a refused connection, but not after a 503.
func mayRoute(snap *store.Snapshot, applied uint64, peers map[string]recovery.PeerStatus) bool {
	if recovery.CheckPeers(snap, applied, peers) != nil {
		return false
	}
	for _, st := range snap.Statuses.All("") {
		if _, responds := peers[st.Node]; responds && st.Ready {
			return true
		}
	}
	return false
}
