package daemon

import (
	"context"
	"errors"
	"iter"
	"os"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/agent"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/volume"
)

// quorumWait is how long a starting agent waits for a quorum before it opens its socket without one.
const quorumWait = 4 * time.Second

// readQuorum succeeds if a quorum confirms a read.
func (d *process) readQuorum(ctx context.Context) error {
	if d.engine != nil && !d.engine.HasLeader() { // etcd would log each attempt
		return recovery.ErrNoQuorum
	}
	_, _, err := d.kv.Range(ctx, "\x00")
	return err
}

// disconnectUsersWhenStale closes remote users' connections each time that the node loses its quorum, until ctx ends. It would not
// learn of a user's removal.
func (d *process) disconnectUsersWhenStale(ctx context.Context) {
	for was := false; d.cluster.listener != nil && pause.For(ctx, time.Second) == nil; {
		_, stale := d.quorum.Stale()
		if stale && !was {
			d.cluster.listener.Disconnect(func(id cluster.Identity) error {
				if id.Kind == cluster.UserKind {
					return recovery.ErrNoQuorum
				}
				return nil
			})
		}
		was = stale
	}
}

// serveWhileWaiting serves the local API from quorumWait on, until stop is called.
func (d *process) serveWhileWaiting(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for pause.For(ctx, quorumWait) == nil {
			if !d.waitsForOthers() {
				continue
			}
			if err := d.serveLocal(ctx); err != nil && ctx.Err() == nil {
				d.cfg.Log.Error("serve the API without quorum", "err", err)
			}
		}
	}()
	return func() { cancel(); <-done }
}

// waitsForOthers tells a missing quorum from a member that is slow to read its own files.
func (d *process) waitsForOthers() bool {
	if engine := d.booted.Load(); engine != nil {
		return len(engine.Members()) > 1
	}
	return !etcd.Exists(d.cfg.dir("etcd")) && (d.cfg.external() || len(d.cluster.OtherMembers()) > 0)
}

// serveLocal serves status, logs and volumes of this node from its own files, until ctx ends.
func (d *process) serveLocal(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	state, snap, err := d.lastState(ctx)
	if err != nil {
		return err
	}
	runtime, err := supervisor.EnsureRunning(ctx, d.cfg.supervisor())
	if err != nil {
		return err
	}
	defer runtime.Close()
	if snap, err = d.withoutStopped(ctx, snap, runtime); err != nil {
		return err
	}
	local, err := volume.Open(d.cfg.dir("volumes"), d.cfg.Log)
	if err != nil {
		return err
	}
	written := recovery.LastWritten(snap)
	stale := func() (time.Time, bool) { return written, true }
	srv, err := server.New(server.Config{
		LocalOnly: true, Stale: stale, State: past{snap}, Cluster: d.cluster.Info, Log: d.cfg.Log,
		Recovery: recoverer{d, past{snap}, stale},
		Volumes:  Local{store: local, state: state, node: d.node.ID, freezer: &d.freezer, pauser: runtime},
		Logs:     localLogs{agent.New(agent.Config{Node: d.node, Store: past{snap}, DataDir: d.cfg.DataDir, Now: time.Now, Log: d.cfg.Log})},
		Info: func() api.Info {
			return api.Info{Version: Version, PID: os.Getpid(), Node: d.node.ID, DataDir: d.cfg.DataDir, RunDir: d.cfg.RunDir, Started: d.started}
		},
	})
	if err != nil {
		return err
	}
	socket, err := d.cfg.listenForUsers()
	if err != nil {
		return err
	}
	d.cfg.Log.Warn("no quorum: serve only status, logs and volume export; `holdfast cluster status` says what to do", "members", d.cluster.MemberAddresses())
	d.cfg.notifyReady()
	return srv.Serve(ctx, socket)
}

// lastState returns a member's own copy of the state. On other nodes the store is empty, and the snapshot is the saved outline.
func (d *process) lastState(ctx context.Context) (*store.Store, *store.Snapshot, error) {
	engine := d.booted.Load()
	if engine == nil {
		snap, err := recovery.ReadOutline(d.cfg.clusterDir())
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
	state, err := recovery.OpenState(ctx, recovery.Frozen(entries), d.cfg.clusterDir())
	if err != nil {
		return nil, nil, err
	}
	return state, state.Snapshot(), nil
}

// withoutStopped returns snap with those replicas of this node ended whose containers do not run.
func (d *process) withoutStopped(ctx context.Context, snap *store.Snapshot, runtime *supervisor.Client) (*store.Snapshot, error) {
	containers, err := runtime.List(ctx)
	if err != nil {
		return nil, err
	}
	running := map[string]bool{}
	for _, c := range containers {
		running[c.ID] = c.Phase != container.Exited
	}
	return snap.Try(time.Now(), func(tx *store.Tx) error {
		recovery.MarkStopped(snap, tx, d.node.ID, running)
		return nil
	})
}

// localLogs reads this node's log files with an agent that does not run.
type localLogs struct{ agent *agent.Agent }

// Logs implements server.Logs. Replicas of other nodes have none.
func (l localLogs) Logs(ctx context.Context, replica string, since time.Time, tail int, follow bool) iter.Seq2[logs.Entry, error] {
	return func(yield func(logs.Entry, error) bool) {
		if follow {
			yield(logs.Entry{}, holdfast.Errorf(holdfast.ErrUnavailable, "the agent is waiting for quorum: read the logs without --follow"))
			return
		}
		for entry, err := range l.agent.Logs(ctx, replica, since, tail, false) {
			if errors.Is(err, holdfast.ErrUnavailable) || !yield(entry, err) {
				return
			}
		}
	}
}
