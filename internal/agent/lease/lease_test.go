package lease

import (
	"context"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/agent/heartbeat"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	liveness "github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// memoryFence is a heartbeat.Fence without a supervisor.
type memoryFence struct{ until atomic.Int64 }

func (f *memoryFence) Stands(context.Context) (time.Duration, error) {
	return time.Duration(f.until.Load()), nil
}

func (f *memoryFence) Move(_ context.Context, until time.Duration) error {
	f.until.Store(int64(until))
	return nil
}

// A restarted agent resumes its lease before it has opened the state, and only once.
func TestARestartedAgentResumesItsLease(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const epoch = 7
	authority, err := cluster.NewAuthority("test", time.Now())
	check(err)
	clusterID := authority.Fingerprint()[:16]
	own, err := authority.Issue(cluster.Grant{
		Identity: cluster.Identity{Cluster: clusterID, Kind: cluster.NodeKind, ID: "self"}, Member: true, Now: time.Now(),
	})
	check(err)
	members := map[string]string{}
	cfg := Config{
		NodeID: "self", EpochFile: filepath.Join(t.TempDir(), "epoch.json"), Log: slog.New(slog.DiscardHandler),
		Dialer: &cluster.Dialer{Credentials: own, Address: func(node string) (string, error) { return members[node], nil }},
	}

	var serving sync.WaitGroup
	defer serving.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	acknowledge := func(_ context.Context, conn *cluster.Conn) {
		for wire := [liveness.HeartbeatSize]byte{}; ; {
			if _, err := io.ReadFull(conn, wire[:]); err != nil {
				return
			}
			if beat := liveness.ParseHeartbeat(conn.Peer.ID, wire); beat.Epoch == epoch {
				conn.Write(binary.BigEndian.AppendUint64(nil, beat.Seq))
			}
		}
	}
	for _, id := range []string{"m1", "m2"} {
		creds, err := authority.Issue(cluster.Grant{
			Identity: cluster.Identity{Cluster: clusterID, Kind: cluster.NodeKind, ID: id}, Member: true, Now: time.Now(),
		})
		check(err)
		l, err := net.Listen("tcp", "127.0.0.1:0")
		check(err)
		members[id] = l.Addr().String()
		witness := &cluster.Listener{
			Credentials: creds, Admit: func(cluster.Identity) error { return nil }, Log: cfg.Log,
			Streams: map[string]func(context.Context, *cluster.Conn){Stream: acknowledge},
		}
		serving.Go(func() { witness.Serve(ctx, l) })
	}
	check(cfg.SaveEpoch(&holdfast.NodeStatus{Node: "self", Epoch: epoch, Witnesses: []string{"m1", "m2", "self"}}))

	var fence memoryFence
	left := supervisor.Boottime() + liveness.DefaultLease // by the agent that crashed
	check(fence.Move(ctx, left))
	start := func() (resumed bool) {
		stop, err := cfg.Resume(ctx, func() (heartbeat.Fence, error) { return &fence, nil })
		check(err)
		if stop != nil {
			t.Cleanup(func() { _ = stop() }) // it reports the cancellation
		}
		return stop != nil
	}
	start()
	for time.Duration(fence.until.Load()) <= left {
		if pause.For(ctx, 5*time.Millisecond) != nil {
			t.Fatal("the lease was not renewed")
		}
	}
	if start() {
		t.Error("an agent resumes the lease although the one before it never opened the state")
	}
}

func TestAResumedLeaseNeverSetsTheFenceBack(t *testing.T) {
	for _, tc := range []struct{ stands, to, want time.Duration }{{5, 9, 9}, {9, 5, 9}, {0, 5, 0}} {
		var f memoryFence
		f.until.Store(int64(tc.stands))
		if err := (forwardOnly{&f}).Move(t.Context(), tc.to); err != nil || f.until.Load() != int64(tc.want) {
			t.Errorf("from %d to %d: stands at %d, %v", tc.stands, tc.to, f.until.Load(), err)
		}
	}
}
