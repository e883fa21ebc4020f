package membership

import (
	"context"
	"net/http"
	"time"

	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/store/etcd"
)

// DisksFull reports whether the members' disks are too full to write the cluster state, and since when.
func (ms *Membership) DisksFull() (since time.Time, full bool) { return ms.fullDisks.Since() }

// WatchDisks keeps DisksFull current on a node with an Engine, until ctx is done. It sleeps while the node's own disk
// has free space, because the node could then take over as the leader.
func (ms *Membership) WatchDisks(ctx context.Context) error {
	engine := ms.engine.Load()
	for {
		select {
		case <-engine.DiskFilled():
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		client := &http.Client{Transport: ms.dialer.Transport(), Timeout: recovery.StatusTimeout}
		ms.fullDisks.Follow(ctx, engine.DiskFull, func(ctx context.Context) (bool, error) { return leaderDiskFull(ctx, engine, client) })
		client.CloseIdleConnections()
	}
}

func leaderDiskFull(ctx context.Context, engine *etcd.Engine, client *http.Client) (bool, error) {
	for _, m := range engine.Members() {
		switch {
		case m.Leads && m.ID == engine.Self():
			return engine.DiskFull(), nil
		case m.Leads:
			status, err := recovery.AskPeer(ctx, client, m.Name)
			return status.DiskFull, err
		}
	}
	return false, recovery.ErrNoQuorum
}
