package daemon

import (
	"context"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/agent/heartbeat"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	liveness "github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/sys/pause"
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

// TestARestartedAgentResumesItsLease before it has opened the state, and only once.
func TestARestartedAgentResumesItsLease(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const epoch = 7
	cfg := Config{RunDir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
	b := &Membership{cfg: cfg, id: "self", dir: t.TempDir()}
	var err error
	b.creds, err = b.bootstrap()
	check(err)
	b.dialer = &cluster.Dialer{Credentials: b.creds, Address: b.address}
	authority, err := cluster.ReadAuthority(b.dir)
	check(err)

	var serving sync.WaitGroup
	defer serving.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	acknowledge := func(_ context.Context, conn *cluster.Conn) {
		for wire := [liveness.BeatSize]byte{}; ; {
			if _, err := io.ReadFull(conn, wire[:]); err != nil {
				return
			}
			if beat := liveness.ParseBeat(conn.Peer.ID, wire); beat.Epoch == epoch {
				conn.Write(binary.BigEndian.AppendUint64(nil, beat.Seq)) //nolint:errcheck // the next read tells
			}
		}
	}
	members := map[string]string{}
	for _, id := range []string{"m1", "m2"} {
		creds, err := authority.Issue(cluster.Grant{
			Identity: cluster.Identity{Cluster: b.creds.Identity().Cluster, Kind: cluster.NodeKind, ID: id}, Member: true, Now: time.Now(),
		})
		check(err)
		l, err := net.Listen("tcp", "127.0.0.1:0")
		check(err)
		members[id] = l.Addr().String()
		witness := &cluster.Listener{
			Credentials: creds, Admit: func(cluster.Identity) error { return nil }, Log: cfg.Log,
			Streams: map[string]func(context.Context, *cluster.Conn){pulseStream: acknowledge},
		}
		serving.Go(func() { witness.Serve(ctx, l) }) //nolint:errcheck // it ends with ctx
	}
	check(b.saveMembers(members))
	check(cfg.rememberEpoch(&holdfast.Standing{Node: "self", Epoch: epoch, Witnesses: []string{"m1", "m2", "self"}}))

	var fence memoryFence
	left := supervisor.Boottime() + liveness.DefaultLease // by the agent that crashed
	check(fence.Move(ctx, left))
	start := func() *process {
		d := &process{cfg: cfg, cluster: b}
		d.node.ID = "self"
		t.Cleanup(d.close)
		check(d.resumeLease(ctx, func() (heartbeat.Fence, error) { return &fence, nil }))
		return d
	}
	start()
	for time.Duration(fence.until.Load()) <= left {
		if pause.For(ctx, 5*time.Millisecond) != nil {
			t.Fatal("the lease was not renewed")
		}
	}
	if start().stopResumed != nil {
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
