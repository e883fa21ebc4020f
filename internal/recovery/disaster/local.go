package disaster

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/agent"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/stateview"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/internal/volume/operations"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// LocalAPI serves a reduced API from the node's own files while a starting agent waits for a
// quorum.
type LocalAPI struct {
	Node       holdfast.Node
	Cluster    *membership.Membership
	Supervisor supervisor.Config
	VolumeDir  string
	Freezer    *agent.Freezer
	Info       func() api.Info
	Listen     func() (net.Listener, error) // opens the API's socket
	Ready      func()                       // called when the socket is open
	Restart    func(cause error)            // restarts the agent
	// Route runs the node's network from snap, and its gateway from kv, until ctx is done.
	Route func(ctx context.Context, snap *store.Snapshot, kv store.KV) error
	Log   *slog.Logger
}

// quorumWait is how long a starting agent waits for a quorum before it opens its socket without
// one.
const quorumWait = 4 * time.Second

// Start serves the local API from quorumWait on, until stop is called.
func (l LocalAPI) Start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for pause.For(ctx, quorumWait) == nil {
			if !l.Cluster.WaitsForOthers() {
				continue
			}
			if err := l.serveLocal(ctx); err != nil && ctx.Err() == nil {
				l.Log.Error("serve the API without quorum", "err", err)
			}
		}
	}()
	return func() { cancel(); <-done }
}

// serveLocal serves this node's status, logs and volumes from its own files, until ctx is done.
func (l LocalAPI) serveLocal(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	state, snap, err := l.lastState(ctx)
	if err != nil {
		return err
	}
	runtime, err := supervisor.EnsureRunning(ctx, l.Supervisor)
	if err != nil {
		return err
	}
	defer runtime.Close()
	if snap, err = l.withoutStopped(ctx, snap, runtime); err != nil {
		return err
	}
	local, err := volume.Open(l.VolumeDir, l.Log)
	if err != nil {
		return err
	}
	written := recovery.LastWritten(snap)
	stale := func() (time.Time, bool) { return written, true }
	srv, err := server.New(server.Config{
		LocalOnly: true, Stale: stale, State: stateview.Static{Snap: snap}, Cluster: l.Cluster.Info, Log: l.Log,
		Recovery: Recoverer{Cluster: l.Cluster, State: stateview.Static{Snap: snap}, Stale: stale, Restart: l.Restart},
		Volumes:  operations.New(operations.Config{Store: local, State: state, NodeID: l.Node.ID, Freezer: l.Freezer, Pauser: runtime}),
		Engine:   localLogs{agent.New(agent.Config{Node: l.Node, Store: stateview.Static{Snap: snap}, DataDir: l.Cluster.Config().DataDir, Now: time.Now, Log: l.Log})},
		Info:     l.Info,
	})
	if err != nil {
		return err
	}
	socket, err := l.Listen()
	if err != nil {
		return err
	}
	l.Log.Warn("no quorum: serve only status, logs and volume export; `holdfast cluster status` says what to do", "members", l.Cluster.MemberAddresses())
	l.Ready()
	var routing sync.WaitGroup
	defer routing.Wait()
	defer cancel()
	routing.Go(func() {
		if err := l.route(ctx, snap); err != nil && ctx.Err() == nil {
			l.Log.Error("route traffic without quorum", "err", err)
		}
	})
	return srv.Serve(ctx, socket)
}

// lastState returns a member's own copy of the state. On other nodes the store is empty, and the
// snapshot is the saved outline.
func (l LocalAPI) lastState(ctx context.Context) (*store.Store, *store.Snapshot, error) {
	engine := l.Cluster.BootedEngine()
	if engine == nil {
		snap, err := recovery.ReadOutline(l.Cluster.Config().ClusterDir())
		if err != nil {
			return nil, nil, err
		}
		state, err := store.Open(ctx, recovery.Frozen{})
		return state, snap, err
	}
	entries, err := engine.Local(ctx)
	if err != nil {
		return nil, nil, err
	}
	state, err := recovery.OpenState(ctx, recovery.Frozen(entries), l.Cluster.Config().ClusterDir())
	if err != nil {
		return nil, nil, err
	}
	return state, state.Snapshot(), nil
}

// withoutStopped returns snap with this node's replicas marked as stopped if their containers are
// not running.
func (l LocalAPI) withoutStopped(ctx context.Context, snap *store.Snapshot, runtime *supervisor.Client) (*store.Snapshot, error) {
	containers, err := runtime.List(ctx)
	if err != nil {
		return nil, err
	}
	running := map[string]bool{}
	for _, c := range containers {
		running[c.ID] = c.Phase != container.Exited
	}
	return snap.Try(time.Now(), func(tx *store.Tx) error {
		recovery.MarkStopped(snap, tx, l.Node.ID, running)
		return nil
	})
}

// localLogs reads this node's log files through an agent that is never started.
type localLogs struct{ *agent.Agent }

// Logs implements server.Logs. Replicas of other nodes have none.
func (l localLogs) Logs(ctx context.Context, replica string, since time.Time, tail int, follow bool) iter.Seq2[logs.Entry, error] {
	return func(yield func(logs.Entry, error) bool) {
		if follow {
			yield(logs.Entry{}, holdfast.Errorf(holdfast.ErrUnavailable, "the agent is waiting for quorum: read the logs without --follow"))
			return
		}
		for entry, err := range l.Agent.Logs(ctx, replica, since, tail, false) {
			if errors.Is(err, holdfast.ErrUnavailable) || !yield(entry, err) {
				return
			}
		}
	}
}
