package daemon

import (
	"context"
	"errors"
	"net/http"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/control"
	"github.com/holdfast/holdfast/internal/image/manager"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/server/forward"
	"github.com/holdfast/holdfast/internal/session/sessionproc"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/internal/store/stateview"
	"github.com/holdfast/holdfast/internal/upgrade"
	"github.com/holdfast/holdfast/internal/volume/backup"
)

// electionTTL is how long it takes another member to replace a lost controller when the state is in
// an external etcd. There is no Raft leadership to follow then.
const electionTTL = 3 * time.Second

// serve runs the agent's loops until ctx is done or one of them fails, which stops all.
func (d *process) serve(ctx context.Context) error {
	engine, kv := d.cluster.Engine(), d.cluster.KV()
	forwarder := forward.New(d.agent, d.state, d.node.ID, d.cluster.Dialer().DialWeb)
	forUsers, err := d.api(forwarder, forwarder.RouteLoads(d.routeLoads), forwarder)
	if err != nil {
		return err
	}
	forNodes, err := d.api(d.agent, d.routeLoads, nil)
	if err != nil {
		return err
	}
	storeListener, err := d.cfg.gateway().ListenStore()
	if err != nil {
		return err
	}
	sessionListener, err := server.Listen(d.cfg.sessionStore().StoreSocket())
	if err != nil {
		storeListener.Close()
		return err
	}
	socket, err := d.cfg.listenForUsers()
	if err != nil {
		storeListener.Close()
		sessionListener.Close()
		return err
	}
	d.cfg.notifyReady() // connections queue on the socket from now on
	stop := ctx
	group, ctx := errgroup.WithContext(context.WithoutCancel(ctx))
	group.Go(func() error {
		select {
		case <-stop.Done():
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if machineIsStopping(ctx) {
			d.shutDown(ctx)
		}
		return context.Cause(stop)
	})
	restored := make(chan struct{}) // closed when the containers are adopted and the sessions of a restore imported
	group.Go(func() error {
		return after(ctx, func() error { return d.importSessions(ctx, restored) }, d.agent.Adopted())
	})
	group.Go(func() error {
		return after(ctx, func() error { return d.recoverer().RunSchedule(ctx, d.cfg.Backup, &d.peer.Warnings, &d.peer.Health) }, restored)
	})
	d.peer.Start(ctx, group, d.heartbeat.Holds)
	if engine == nil {
		group.Go(func() error {
			return recovery.KeepOutline(ctx, d.cfg.membership(d.node.ID).ClusterDir(), d.state, d.node.ID, d.cfg.Log)
		})
	}
	group.Go(func() error { return remote.Serve(ctx, storeListener, kv, stateview.Gateway(d.node.ID)) })
	group.Go(func() error { return remote.Serve(ctx, sessionListener, kv, stateview.SessionStore) })
	group.Go(func() error {
		return after(ctx, func() error {
			if !d.cluster.HoldsState() {
				return nil // only members run the controller
			}
			cfg := control.Config{Store: d.state, Holder: d.node.ID, Loads: d.peer.Loads.Load(), Reasons: &d.reasons, Now: d.clock.Now, Log: d.cfg.Log}
			if engine != nil {
				cfg.Leads = engine.Leads
			} else {
				cfg.TTL = electionTTL
			}
			return control.Run(ctx, cfg)
		}, restored)
	})
	group.Go(func() error { return d.clock.Follow(ctx, d.state, d.node.ID, &d.peer.Warnings) })
	group.Go(func() error { return d.agent.Run(ctx) })
	group.Go(func() error {
		if d.stopResumed != nil {
			d.stopResumed() //nolint:errcheck // it reports the cancellation
		}
		return d.heartbeat.Run(ctx)
	})
	group.Go(func() error { return after(ctx, func() error { return upgrade.ErrInstalled }, d.upgrader.Installed()) })
	group.Go(func() error { return d.upgrader.ConfirmTrial(ctx) })
	group.Go(func() error {
		return after(ctx, func() error { return d.cluster.FollowRotation(ctx) }, d.agent.Adopted())
	})
	d.cluster.HandleMembers(forNodes.Handler())
	// Remote users are served only after the agent has adopted its containers.
	group.Go(func() error {
		return after(ctx, func() error {
			d.cluster.HandleUsers(forUsers.Handler())
			return nil
		}, d.agent.Adopted())
	})
	d.cluster.Handle(unroutedPath, http.HandlerFunc(d.serveUnrouted))
	d.cluster.Handle(reachesPath, http.HandlerFunc(d.serveReaches))
	group.Go(func() error { return after(ctx, func() error { return d.paths.Run(ctx) }, d.agent.Adopted()) })
	d.cluster.Handle(manager.PeerPath, d.images.PeerHandler())
	d.cluster.Handle(backup.Path, d.backups.Handler(membership.PeerNode))
	group.Go(func() error { return after(ctx, func() error { return d.backups.Run(ctx) }, d.agent.Adopted()) })
	gateway := subprocess.NewWatchdog("gateway", d.cfg.gateway().Child().Ensure, d.cfg.Log)
	gateway.Review = d.monitor.Review
	group.Go(func() error { return gateway.Run(ctx) })
	group.Go(func() error { return d.ingress.Run(ctx) })
	sessions := subprocess.NewWatchdog("session store", d.sessions.Ensure, d.cfg.Log)
	group.Go(func() error { return sessions.Run(ctx) })
	parent := subprocess.NewWatchdog("supervisor", d.ensureSupervisor, d.cfg.Log)
	group.Go(func() error { return parent.Run(ctx) })
	storage := subprocess.NewWatchdog("storage process", d.storage.Ensure, d.cfg.Log)
	group.Go(func() error { return storage.Run(ctx) })
	group.Go(func() error { return d.storage.Run(ctx) })
	d.peer.CheckSelf(ctx, group, d.paths, parent.Problem, gateway.Problem, sessions.Problem, storage.Problem)
	group.Go(func() error { return d.images.ServeRegistry(ctx, d.cfg.Registry, &d.peer.Warnings) })
	group.Go(func() error { return d.images.CollectGarbage(ctx, d.cfg.DataDir) })
	group.Go(func() error { return d.images.Replicate(ctx) })
	group.Go(func() error { return d.history.Run(ctx, d.peer.Series.SetCurrent) })
	group.Go(func() error {
		return after(ctx, func() error { return forUsers.Serve(ctx, socket) }, restored, gateway.Tried())
	})
	d.cfg.Log.Info("agent started", "node", d.node.Name, "id", d.node.ID, "socket", d.cfg.Socket(), "version", Version)
	err = group.Wait()
	if ctx := context.WithoutCancel(ctx); !errors.Is(err, membership.ErrRestart) && !errors.Is(err, upgrade.ErrInstalled) && !membership.IsRemoval(err) && !d.hasReplicas() {
		d.stopIdle(ctx)
	}
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// after runs f once all of the channels are closed, unless ctx is done first.
func after(ctx context.Context, f func() error, ready ...<-chan struct{}) error {
	for _, c := range ready {
		select {
		case <-c:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return f()
}

// ready reports whether the agent has adopted the node's containers and all helper processes run
// this build.
func (d *process) ready(ctx context.Context) bool {
	select {
	case <-d.agent.Adopted():
	default:
		return false
	}
	children := []subprocess.Child{d.cfg.gateway().Child()}
	if sessionproc.Needed(d.state.Snapshot()) {
		children = append(children, d.cfg.sessionStore().Child())
	}
	if d.storage.Needed() {
		children = append(children, d.storage.Child())
	}
	for _, c := range children {
		if version, _, err := c.Query(ctx); err != nil || version != Version {
			return false
		}
	}
	return d.runtime.IsOwnBuild(ctx)
}

// ensureSupervisor starts a supervisor if none responds.
func (d *process) ensureSupervisor(ctx context.Context) (pid int, err error) {
	client, err := supervisor.EnsureRunning(ctx, d.cfg.supervisor())
	if err != nil {
		return 0, err
	}
	pid, err = client.PID(ctx)
	return pid, errors.Join(err, client.Close())
}

// importSessions completes a restore, and then closes done.
func (d *process) importSessions(ctx context.Context, done chan<- struct{}) error {
	err := recovery.ImportSessions(ctx, d.cfg.DataDir, d.state.Snapshot(), sessionproc.Addr().String(), d.cfg.Log)
	if err == nil {
		close(done)
	}
	return err
}
