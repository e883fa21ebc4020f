// Package daemon wires one node's processes out of the parts: it is the one place that knows them all.
//
// May be imported by programs and tests only.
package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/agent"
	"github.com/holdfast/holdfast/internal/agent/backup"
	"github.com/holdfast/holdfast/internal/agent/heartbeat"
	"github.com/holdfast/holdfast/internal/container/apparmor"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/control"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/volume"
)

// Run is the agent's process. It returns nil when ctx ended; containers, the supervisor and the gateway go on. systemd starts the next
// one at once, for the sake of its lease after a crash: an error, which may come again each time, is returned a second late there.
//
//	lock ─ etcd ─ store ─┬─ control                     decides
//	                     ├─ agent ─ supervisor ─▶ containers
//	                     │    └──── images, network, volumes
//	                     ├─ store socket ─▶ gateway (a process of its own)
//	                     └─ api ─▶ CLI
func Run(ctx context.Context, cfg Config) error {
	err := run(ctx, cfg)
	if err != nil && os.Getenv("NOTIFY_SOCKET") != "" {
		pause.For(ctx, time.Second) //nolint:errcheck // either is the end
	}
	return err
}

func run(ctx context.Context, cfg Config) error {
	cfg = cfg.Defaults()
	if err := cfg.Validate(); err != nil {
		return err
	}
	if err := cfg.makeDirs(); err != nil {
		return err
	}
	held, err := lock(cfg.DataDir)
	if err != nil {
		return err
	}
	defer held.Close()
	defer time.AfterFunc(readyWithin, cfg.notifyReady).Stop()
	if cfg.lieDead(ctx); ctx.Err() != nil {
		return nil
	}
	tried, err := cfg.BeginTrial()
	if err != nil {
		return err
	}
	id, err := nodeID(cfg.DataDir)
	if err != nil {
		return err
	}
	if err := cfg.MakeHome(); err != nil {
		return err
	}
	node, err := thisNode(cfg, id)
	if err != nil {
		return err
	}
	for {
		err := live(ctx, cfg, node, tried)
		switch {
		case IsRemoval(err):
			if err := cfg.Leave(err); err != nil {
				return err
			}
		case ctx.Err() != nil:
			return err
		case errors.Is(err, ErrInstalled):
			held.Close()
			return Exec()
		case !errors.Is(err, ErrRestart):
			return err
		}
		cfg.Log.Info("restart the agent", "why", err)
		if r, ok := errors.AsType[*Restart](err); ok && r.Between != nil {
			if err := r.Between(); err != nil {
				return err
			}
		}
	}
}

// live is the process in one role. Unless it has to wait for a quorum, its socket appears last; binding fails
// before anything is started.
func live(ctx context.Context, cfg Config, node holdfast.Node, tried *Trial) error {
	d := &process{cfg: cfg, node: node, trial: tried, started: time.Now(), gateway: UnixClient(cfg.Home().Socket()), upgrade: make(chan struct{})}
	defer d.close()
	ctx, d.restart = context.WithCancelCause(ctx)
	defer d.restart(nil)
	err := d.open(ctx)
	if err == nil {
		err = d.serve(ctx)
	}
	if !IsRemoval(err) {
		if why := context.Cause(ctx); errors.Is(why, ErrRestart) && !errors.Is(err, ErrInstalled) {
			return why
		}
		return err
	}
	if err := d.stopAll(ctx); err != nil { // no removal: the next start learns of that again, and ends what is left
		return fmt.Errorf("this node was removed from its cluster: end all replicas: %w", err)
	}
	return err
}

// process is the agent's process while it runs.
type process struct {
	cfg     Config
	node    holdfast.Node
	started time.Time
	trial   *Trial // of this build, or the last one that failed

	cluster       *Membership
	kv            store.KV
	engine        *etcd.Engine // nil on a node that follows members, and where an external etcd has the state
	state         *store.Store
	images        *image.Store
	volumes       *volume.Store
	backups       *backup.Keeper
	freezer       agent.Freezer
	network       *network.Network
	runtime       *supervisor.Client
	agent         *agent.Agent
	gateway       *http.Client
	trouble       *Monitor
	warnings      sync.Map // api.Problem of each address that another program has, by what is lacking without it
	holds         pins
	record        *History
	reasons       control.Reasons
	pulse         *heartbeat.Pulse
	witness       *control.Witness // nil where the state is not held
	metrics       *prometheus.Registry
	pushes        atomic.Bool       // the image registry answers
	down          atomic.Bool       // the machine goes down, and the replicas have ended
	peerTransport http.RoundTripper // to other nodes, by ID; nil on a node that is alone

	encrypted *encryptedBackend // kv, on a member

	stopResumed func() error // ends what renews the lease until pulse does; nil: nothing

	quorum  recovery.Monitor
	booted  atomic.Pointer[etcd.Engine] // engine, also before it has a quorum
	restart context.CancelCauseFunc     // takes a *restart

	upgrading sync.Mutex
	upgraded  sync.Once
	upgrade   chan struct{} // closed when another build is in this one's place

	closers []func() error
}

func (d *process) onClose(f func() error) { d.closers = append(d.closers, f) }

// close lets go of everything in reverse order.
func (d *process) close() {
	for i := len(d.closers) - 1; i >= 0; i-- {
		if err := d.closers[i](); err != nil {
			d.cfg.Log.Warn("stop", "err", err)
		}
	}
}

// open opens all parts, each after those it needs.
func (d *process) open(ctx context.Context) error {
	for _, part := range []struct {
		what string
		open func(context.Context) error
	}{
		{"staged recovery", d.applyRecovery},
		{"cluster", d.openCluster},
		{"address watch", d.openAddressWatch},
		{"lease", d.openResumedLease},
		{"store", d.openStore},
		{"container runtime", d.openRuntime},
		{"pulse", d.openHeartbeat},
		{"image store", d.openImages},
		{"volumes", d.openVolumes},
		{"network", d.openNetwork},
	} {
		if err := part.open(ctx); err != nil {
			return fmt.Errorf("open %s: %w", part.what, err)
		}
	}
	d.metrics = prometheus.NewRegistry()
	d.metrics.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	d.trouble = &Monitor{cfg: d.cfg, client: d.gateway, log: d.cfg.Log}
	d.agent = agent.New(agent.Config{
		Node: d.node, Store: d.state, Runtime: d.runtime, Images: d.nodeImages(), Network: d.network,
		Volumes: d.volumes, DataDir: d.cfg.DataDir, RunDir: d.cfg.RunDir, Sites: d.cfg.Home().Sites(), PoolMin: d.cfg.PoolMin, PoolMax: d.cfg.PoolMax,
		AppArmor: &apparmor.Node{Log: d.cfg.Log}, Lease: d.pulse, Names: d.awaitNames, Unrouted: d.awaitUnrouted,
		Freezer: &d.freezer, MemoryLeft: MemoryAvailable, Now: time.Now, Log: d.cfg.Log,
	})
	measured := d.loads()
	d.cluster.loads.Store(&measured)
	d.record = NewHistory(d.node.ID, d.state, d.agent, filepath.Join(d.cfg.DataDir, "use.json"), d.cfg.Log)
	return nil
}

// openStore waits for the state as long as the node belongs to its cluster.
func (d *process) openStore(ctx context.Context) error {
	if err := d.cluster.CheckNewToken(ctx); err != nil {
		return err
	}
	defer d.serveWhileWaiting(ctx)()
	if d.cluster.creds.Expired() { // it was off for longer than that was good
		if err := d.cluster.retry(ctx, "renew the expired certificate", func() error { return d.cluster.readmit(ctx) }); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		if err := d.cluster.WatchRemoval(ctx, func() bool { return true }); IsRemoval(err) {
			cancel(err)
		}
	}()
	err := d.openState(ctx)
	if why := context.Cause(ctx); IsRemoval(why) {
		return why
	}
	if err != nil || !d.cluster.HoldsState() || d.stopResumed != nil {
		return err
	}
	// No agent has held a lease since the machine booted. Nothing may start that a recovered cluster runs already.
	return d.cluster.checkRecovered(ctx, func(*holdfast.Standing) bool { return true })
}

func (d *process) openState(ctx context.Context) error {
	if err := d.openKV(ctx); err != nil {
		return err
	}
	d.onClose(d.kv.Close)
	// What is still to be written when ctx ends, the last statuses, needs a store that follows.
	follow, stop := context.WithCancel(context.WithoutCancel(ctx))
	d.onClose(func() error { stop(); return nil })
	err := d.cluster.retry(ctx, "read the state", func() (err error) {
		d.state, err = store.Open(follow, d.kv, store.WithLog(d.cfg.Log))
		return err
	})
	if err != nil {
		return err
	}
	d.cluster.state.Store(d.state)
	if n := farFrom(Version, d.state.Snapshot(), d.node.ID); n != nil { // no error: all may have been installed anew while they were off
		d.cfg.Log.Warn("versions may be one minor release apart: install a nearer one", "this", Version, "node", n.Name, "runs", n.Version)
	}
	if !d.cluster.HoldsState() {
		return nil
	}
	if d.engine != nil {
		if err := d.cluster.retry(ctx, "announce the address", func() error { return d.engine.Readdress(ctx, d.cluster.url()) }); err != nil {
			return err
		}
	}
	if err := d.cluster.admitFounder(ctx); err != nil || d.engine != nil {
		return err
	}
	return d.cluster.saveExternal()
}

// openKV opens the state where it is: here, on a node that holds it, in an external etcd, or at a member.
func (d *process) openKV(ctx context.Context) (err error) {
	if d.cfg.external() {
		return d.openExternal(ctx)
	}
	dir := d.cfg.dir("etcd")
	if d.cluster.creds.Member() {
		var join map[string]string
		if !etcd.Exists(dir) && len(d.cluster.OtherMembers()) > 0 {
			err := d.cluster.retry(ctx, "take a seat among the members", func() (err error) {
				join, err = d.cluster.requestMembership(ctx)
				return err
			})
			if err != nil {
				return err
			}
		}
		d.engine, err = etcd.Start(ctx, etcd.Config{Dir: dir, Name: d.node.ID, Peers: d.cluster.enginePeers(join), Booted: d.booted.Store, Log: d.cfg.Log})
		if errors.Is(err, etcd.ErrRemoved) { // its seat was taken while it was away; whether it gets another is its role's to say
			return errors.Join(ErrRestart, etcd.Remove(dir), d.cluster.becomeWorker(ctx))
		}
		if err != nil && join != nil && !etcd.Exists(dir) && pause.For(ctx, time.Second) == nil {
			// etcd compares join with the list of any one member, which may be behind.
			return &Restart{Reason: "joining etcd failed: " + err.Error(), Between: func() error { return etcd.Remove(dir) }}
		}
		if err != nil {
			return err
		}
		d.cluster.engine.Store(d.engine)
		return d.holdEncrypted(d.engine)
	}
	if err := etcd.Remove(dir); err != nil { // its seat was taken: until then its certificate is a member's
		return err
	}
	d.kv = remote.Dial(d.cluster.dialMember)
	return nil
}

func (d *process) openRuntime(ctx context.Context) error {
	if d.runtime != nil {
		return nil
	}
	client, err := supervisor.EnsureRunning(ctx, d.cfg.supervisor())
	if err != nil {
		return err
	}
	d.runtime = client
	d.onClose(client.Close)
	return nil
}

func (d *process) openImages(context.Context) (err error) {
	d.images, err = image.Open(d.cfg.dir("images"), image.Options{Log: d.cfg.Log})
	if err == nil {
		d.onClose(d.images.Close)
	}
	return err
}

func (d *process) openVolumes(context.Context) (err error) {
	if d.volumes, err = volume.Open(d.cfg.dir("volumes"), d.cfg.Log); err != nil {
		return err
	}
	go d.volumes.Clear() // nothing waits for it: a large volume takes minutes
	d.volumes.Follow(d.node.ID, func(name string) holdfast.Home {
		snap := d.state.Snapshot()
		h := snap.HomeOn(name, d.node.ID)
		if h.Node != d.node.ID && nodeIsGone(snap, name) {
			h.Epoch++ // a volume that is created here replaces that one, which is set aside if its node returns
		}
		return h
	})
	d.backups = backup.New(backup.Config{
		Node: d.node.ID, State: d.state, Volumes: d.volumes, Freezer: d.nodeVolumes().Freezer, Nodes: d.peerTransport, Now: time.Now, Log: d.cfg.Log,
	})
	return nil
}

func (d *process) openNetwork(context.Context) (err error) {
	if d.network != nil {
		return nil
	}
	if d.node.Link, err = d.cfg.link(d.node.Address); err != nil {
		return err
	}
	d.network, err = network.Open(d.cfg.network())
	if err == nil {
		d.onClose(d.network.Close)
	}
	return err
}

// serve runs the loops until ctx ends or one of them fails, which stops all.
func (d *process) serve(ctx context.Context) error {
	everywhere := d.everywhere()
	srv, err := d.api(everywhere, everywhere, everywhere, everywhere.routeLoads(d.routeLoads), everywhere)
	if err != nil {
		return err
	}
	forNodes, err := d.api(d.agent, d.agent, d.agent, d.routeLoads, nil)
	if err != nil {
		return err
	}
	storeListener, err := d.cfg.ListenStore()
	if err != nil {
		return err
	}
	sessionListener, err := server.Listen(d.cfg.StoreSocket())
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
	d.cfg.notifyReady() // who connects from now on is answered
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
	group.Go(func() error { return after(ctx, func() error { return d.scheduleBackups(ctx) }, restored) })
	group.Go(func() error { return d.quorum.Run(ctx, d.readQuorum) })
	group.Go(func() error { d.disconnectUsersWhenStale(ctx); return nil })
	if d.engine == nil {
		group.Go(func() error { return recovery.KeepOutline(ctx, d.cfg.clusterDir(), d.state, d.node.ID, d.cfg.Log) })
	}
	group.Go(func() error { return remote.Serve(ctx, storeListener, d.kv, gatewayAccess(d.node.ID)) })
	group.Go(func() error { return remote.Serve(ctx, sessionListener, d.kv, sessionAccess) })
	group.Go(func() error {
		return after(ctx, func() error {
			if !d.cluster.HoldsState() {
				return nil // members decide
			}
			cfg := control.Config{Store: d.state, Holder: d.node.ID, Loads: d.loads(), Reasons: &d.reasons, Log: d.cfg.Log}
			if d.engine != nil {
				cfg.Leads = d.engine.Leads
			} else {
				cfg.TTL = electionTTL
			}
			return control.Run(ctx, cfg)
		}, restored)
	})
	group.Go(func() error { return d.agent.Run(ctx) })
	group.Go(func() error {
		if d.stopResumed != nil {
			d.stopResumed() //nolint:errcheck // it ends as it is told to
		}
		return d.pulse.Run(ctx)
	})
	group.Go(func() error { return d.failWithStore(ctx) })
	group.Go(func() error { return after(ctx, func() error { return ErrInstalled }, d.upgrade) })
	group.Go(func() error { return d.trial.pass(ctx, d) })
	group.Go(func() error { return d.cluster.FollowRole(ctx) })
	group.Go(func() error {
		return d.cluster.WatchRemoval(ctx, func() bool { _, stale := d.quorum.Stale(); return stale || !d.pulse.Holds() })
	})
	group.Go(func() error { return d.cluster.ReviewPeers(ctx) })
	group.Go(func() error { return after(ctx, func() error { return d.followRotation(ctx) }, d.agent.Adopted()) })
	group.Go(func() error { return d.cluster.RenewCertificates(ctx) })
	if d.engine != nil {
		group.Go(func() error { return d.cluster.ReconcileMembers(ctx) })
	}
	handler := forNodes.Handler()
	d.cluster.api.Store(&handler)
	// An agent that starts has no users yet: they are let in when it has adopted its containers.
	group.Go(func() error {
		return after(ctx, func() error {
			users := srv.Handler()
			d.cluster.users.Store(&users)
			return nil
		}, d.agent.Adopted())
	})
	d.cluster.unrouted.Store(new(http.Handler(http.HandlerFunc(d.serveUnrouted))))
	shared := d.peerImages()
	d.cluster.images.Store(&shared)
	snapshots := d.backups.Handler(PeerNode)
	d.cluster.snapshots.Store(&snapshots)
	group.Go(func() error { return after(ctx, func() error { return d.backups.Run(ctx) }, d.agent.Adopted()) })
	gateway := NewWatchdog("gateway", d.gatewayChild().Ensure, d.cfg.Log)
	gateway.Review = d.trouble.Review
	group.Go(func() error { return gateway.Run(ctx) })
	sessions := NewWatchdog("session store", d.ensureSessions, d.cfg.Log)
	group.Go(func() error { return sessions.Run(ctx) })
	parent := NewWatchdog("supervisor", d.ensureSupervisor, d.cfg.Log)
	group.Go(func() error { return parent.Run(ctx) })
	group.Go(func() error { return d.serveRegistry(ctx) })
	group.Go(func() error { return d.tidyImages(ctx) })
	if d.peerTransport != nil {
		group.Go(func() error { return d.nodeImages().Replicate(ctx, d.cfg.Log) })
	}
	group.Go(func() error { return d.record.Run(ctx) })
	group.Go(func() error { return d.shareRates(ctx) })
	group.Go(func() error {
		return after(ctx, func() error { return srv.Serve(ctx, socket) }, restored, gateway.tried)
	})
	d.cfg.Log.Info("agent runs", "node", d.node.Name, "id", d.node.ID, "socket", d.cfg.Socket(), "version", Version)
	err = group.Wait()
	if ctx := context.WithoutCancel(ctx); !errors.Is(err, ErrRestart) && !errors.Is(err, ErrInstalled) && !IsRemoval(err) && !d.hasReplicas() {
		d.stopIdle(ctx)
	}
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// hasReplicas reports whether this node has anything that must outlive the agent.
func (d *process) hasReplicas() bool {
	if d.down.Load() {
		return false // whatever the state says: members that went down as well took no last word
	}
	for _, r := range d.state.Snapshot().Replicas.All("") {
		if r.Node != d.node.ID {
			continue
		}
		if st, ok := d.state.Snapshot().Statuses.Get(r.ID); !ok || !st.State.Ended() {
			return true
		}
	}
	return false
}

// failWithStore ends the agent when its store can no longer read or write its files: only a new process helps.
func (d *process) failWithStore(ctx context.Context) error {
	if d.engine == nil {
		return nil
	}
	select {
	case <-d.engine.Failed():
		if errors.Is(d.engine.Err(), etcd.ErrRemoved) {
			return errors.Join(ErrRestart, d.cluster.becomeWorker(context.WithoutCancel(ctx)))
		}
		return fmt.Errorf("store: %w", d.engine.Err())
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// after runs f once all of the channels are closed, unless ctx ends first.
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

// api makes the API with what reaches replicas.
func (d *process) api(
	processes server.Processes, logs server.Logs, copier server.Copier, routes func(context.Context) ([]api.RouteUsage, error), every *Forwarder,
) (*server.Server, error) {
	var volumes server.Volumes = d.nodeVolumes()
	var backups server.Recovery
	if every != nil {
		backups = d.recoverer()
		volumes = allVolumes{d.nodeVolumes(), every}
	}
	return server.New(server.Config{
		State: d.state, Processes: processes, Logs: logs, Copier: copier,
		Images: d.nodeImages(), Volumes: volumes, Stale: d.quorum.Stale, Recovery: backups,
		Router: router{d.state, d.node.ID}, Metrics: metricsHandler(d.metrics, d.gateway), Info: d.info, Cluster: d.cluster.Info,
		Problems: func(ctx context.Context) []api.Problem {
			return slices.Concat(d.trouble.Problems(ctx), d.takenPorts(), d.unrestoredSessions(), d.fullSessions(ctx, every))
		},
		Advice:     func(ctx context.Context) ([]api.ServiceAdvice, error) { return d.advice(ctx, every) },
		RouteLoads: routes, SessionStore: Addr().String(),
		Sessions:  func(ctx context.Context) ([]holdfast.SessionStatus, error) { return d.sessions(ctx, every) },
		Scaling:   func(ctx context.Context) ([]api.ServiceScaling, error) { return d.scaling(ctx, every) },
		Authority: d.cluster.Authority(), NewCA: d.cluster.NewCA, Builds: builds{d, every},
		KillNode: func(ctx context.Context, node string, dead time.Duration) error {
			return d.killNode(ctx, every, node, dead)
		},
		Log: d.cfg.Log,
	})
}

func (d *process) info() api.Info {
	info := api.Info{
		Version: Version, PID: os.Getpid(), Node: d.node.ID, DataDir: d.cfg.DataDir, RunDir: d.cfg.RunDir, Started: d.started,
		Problems: d.aside(),
	}
	if d.cfg.HTTP != "off" {
		info.Gateway = []string{d.cfg.HTTP}
	}
	if d.pushes.Load() {
		info.Registry = d.cfg.Registry
	}
	return info
}
