package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/agent"
	"github.com/holdfast/holdfast/internal/agent/heartbeat"
	"github.com/holdfast/holdfast/internal/agent/lease"
	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/cluster/clock"
	"github.com/holdfast/holdfast/internal/container/apparmor"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/container/vm"
	"github.com/holdfast/holdfast/internal/control"
	"github.com/holdfast/holdfast/internal/doctor"
	"github.com/holdfast/holdfast/internal/gateway/gatewayproc"
	"github.com/holdfast/holdfast/internal/gateway/ingress"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/image/manager"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/membership/peer"
	"github.com/holdfast/holdfast/internal/monitor/usage"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/recovery/disaster"
	"github.com/holdfast/holdfast/internal/session/host"
	"github.com/holdfast/holdfast/internal/session/sessionproc"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/internal/upgrade"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/internal/volume/backup"
	"github.com/holdfast/holdfast/internal/volume/operations"
	"github.com/holdfast/holdfast/internal/volume/storage"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// process holds the agent's components for one run, from open to close. A restart makes a new one.
type process struct {
	cfg     Config
	node    holdfast.Node
	started time.Time
	trial   *upgrade.Trial          // of this build, or the last one that failed
	restart context.CancelCauseFunc // takes a *membership.Restart
	closers []func() error

	cluster       *membership.Membership
	peerTransport http.RoundTripper // reaches other nodes by ID
	state         *store.Store
	runtime       *supervisor.Client
	heartbeat     *heartbeat.Sender
	stopResumed   func() error // stops renewing the lease of the previous agent; nil if none was resumed
	imageStore    *image.Store
	images        *manager.Manager
	volumeStore   *volume.Store
	volumes       operations.Local
	storage       *storage.Manager
	backups       *backup.Manager
	network       *network.Network
	paths         *network.PathCheck
	agent         *agent.Agent
	gateway       *gatewayproc.Client
	ingress       *ingress.Manager
	monitor       *gatewayproc.Monitor
	sessions      sessionproc.Manager
	history       *usage.History
	upgrader      *upgrade.Upgrader

	clock   clock.Clock
	freezer agent.Freezer
	reasons control.Reasons
	peer    peer.Peer
	down    atomic.Bool // the machine is shutting down, and the replicas have stopped
}

func (d *process) onClose(f func() error) { d.closers = append(d.closers, f) }

// close closes all components in reverse order.
func (d *process) close() {
	for i := len(d.closers) - 1; i >= 0; i-- {
		if err := d.closers[i](); err != nil {
			d.cfg.Log.Warn("stop", "err", err)
		}
	}
}

// open opens all components in dependency order.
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
		{"heartbeat", d.openHeartbeat},
		{"image store", d.openImages},
		{"volumes", d.openVolumes},
		{"network", d.openNetwork},
	} {
		if err := part.open(ctx); err != nil {
			return fmt.Errorf("open %s: %w", part.what, err)
		}
	}
	d.paths = d.newPathCheck()
	for _, p := range doctor.IgnoredSettings(d.state.Snapshot(), d.node) {
		d.cfg.Log.Warn(p.What, "advice", p.Advice)
	}
	d.monitor = gatewayproc.NewMonitor(d.cfg.gateway())
	d.ingress = &ingress.Manager{
		Node: d.node, State: d.state, Keepalived: d.cfg.keepalived(), Ports: d.gateway.Ports, HasLease: d.heartbeat.Holds, Log: d.cfg.Log,
	}
	d.storage = &storage.Manager{Config: d.cfg.storage(), Node: d.node.ID, State: d.state, Volumes: d.volumeStore, Kill: d.runtime.Kill, HasLease: d.heartbeat.Holds}
	d.agent = agent.New(agent.Config{
		Node: d.node, Store: d.state, Runtime: d.runtime, Images: d.images, Network: d.network,
		Volumes: d.volumeStore, DataDir: d.cfg.DataDir, RunDir: d.cfg.RunDir, Sites: d.cfg.gateway().Home().Sites(), PoolMin: d.cfg.PoolMin, PoolMax: d.cfg.PoolMax,
		AppArmor: &apparmor.Node{Log: d.cfg.Log}, Lease: d.heartbeat, Names: d.gateway.AwaitNames, Unrouted: d.awaitUnrouted,
		Freezer: &d.freezer, MemoryAvailable: doctor.MemoryAvailable, VM: vm.DirIn(d.cfg.DataDir).Accelerator, Log: d.cfg.Log,
		Now: d.clock.Now, Wall: time.Now, Sessions: d.cfg.sessionStore().Await, Mounted: d.storage.Await,
	})
	d.peer.Loads.Store(&usage.Loads{NodeID: d.node.ID, State: d.state, Stats: d.agent, Gateway: d.gateway, Dialer: d.cluster.Dialer(), Log: d.cfg.Log})
	d.history = usage.NewHistory(d.node.ID, d.state, d.agent, filepath.Join(d.cfg.DataDir, "use.json"), d.cfg.Log)
	d.sessions = sessionproc.Manager{Config: d.cfg.sessionStore(), NodeID: d.node.ID, State: d.state, IsMember: d.cluster.HoldsState}
	d.upgrader = upgrade.New(d.cfg.upgrade(), upgrade.Node{ID: d.node.ID, Name: d.node.Name, Started: d.started, State: d.state, Ready: d.ready}, d.trial)
	return nil
}

// applyRecovery applies a staged recovery or restore.
func (d *process) applyRecovery(ctx context.Context) error {
	addr, err := d.cfg.advertised()
	if err != nil {
		return err
	}
	cfg := d.cfg.membership(d.node.ID)
	return recovery.Target{
		Node: d.node.ID, Name: d.node.Name, URL: "https://" + addr.String(),
		DataDir: d.cfg.DataDir, ClusterDir: cfg.ClusterDir(), EtcdDir: cfg.EtcdDir(), ImageDir: d.cfg.dir("images"), SessionDir: cfg.SessionDir,
		Reset: d.resetMembership, RecoverSessions: host.Recover, Log: d.cfg.Log,
	}.Apply(ctx)
}

// resetMembership implements recovery.Target.Reset.
func (d *process) resetMembership(ctx context.Context, restore bool) error {
	failed := d.cfg.membership(d.node.ID).ForgetPeers()
	if !restore {
		return failed
	}
	for _, c := range []subprocess.Child{d.cfg.gateway().Child(), d.cfg.sessionStore().Child()} {
		if _, pid, err := c.Query(ctx); err == nil {
			failed = errors.Join(failed, pidfd.Terminate(ctx, pid))
		}
	}
	return failed
}

// openResumedLease renews the lease of a crashed agent until the heartbeat starts. See
// lease.Config.Resume.
func (d *process) openResumedLease(ctx context.Context) (err error) {
	d.stopResumed, err = d.lease().Resume(ctx, func() (heartbeat.Fence, error) {
		err := d.openRuntime(ctx)
		return lease.Fence{Supervisor: d.runtime}, err
	})
	if d.stopResumed != nil {
		d.onClose(d.stopResumed)
	}
	return err
}

func (d *process) lease() lease.Config {
	return lease.Config{NodeID: d.node.ID, EpochFile: d.cfg.epochFile(), Dialer: d.cluster.Dialer(), Log: d.cfg.Log}
}

// openStore waits for the cluster state, and serves the local API meanwhile.
func (d *process) openStore(ctx context.Context) error {
	if err := d.cluster.CheckNewToken(ctx); err != nil {
		return err
	}
	stop := disaster.LocalAPI{
		Node: d.node, Cluster: d.cluster, Supervisor: d.cfg.supervisor(), VolumeDir: d.cfg.dir("volumes"), Freezer: &d.freezer,
		Info: d.basicInfo, Listen: d.cfg.listenForUsers, Ready: d.cfg.notifyReady, Restart: d.restart, Route: d.routeWithoutQuorum, Log: d.cfg.Log,
	}.Start(ctx)
	defer stop()
	d.onClose(d.cluster.CloseStore)
	err := d.peer.OpenStore(ctx, d.stopResumed != nil)
	d.state = d.cluster.State()
	return err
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

// openHeartbeat creates the heartbeat sender and, on a member, the receiver. The receiver starts
// immediately, because other nodes' leases may depend on it.
func (d *process) openHeartbeat(ctx context.Context) error {
	cfg := heartbeat.Config{
		Node: d.node.ID, Store: d.state, Lease: d.cfg.Lease, Fence: lease.Fence{Supervisor: d.runtime}, Keeps: d.keepsLease, Remember: d.lease().SaveEpoch,
		Dial: d.lease().Dial, Now: supervisor.Boottime, Log: d.cfg.Log,
	}
	receive, stop := d.peer.StartWitness(ctx)
	d.onClose(stop)
	cfg.Local = receive
	d.heartbeat = heartbeat.New(cfg)
	return nil
}

// keepsLease reports whether the node should keep its lease while no agent runs: either its
// replicas keep running, or the next agent starts immediately.
func (d *process) keepsLease(why error) bool {
	return errors.Is(why, membership.ErrRestart) || errors.Is(why, upgrade.ErrInstalled) || !membership.IsRemoval(why) && d.hasReplicas()
}

func (d *process) openImages(context.Context) (err error) {
	if d.imageStore, err = image.Open(d.cfg.dir("images"), image.Options{Log: d.cfg.Log}); err != nil {
		return err
	}
	d.onClose(d.imageStore.Close)
	d.images = manager.New(manager.Config{NodeID: d.node.ID, Store: d.imageStore, State: d.state, Transport: d.peerTransport, Log: d.cfg.Log})
	return nil
}

func (d *process) openVolumes(context.Context) (err error) {
	if d.volumeStore, err = volume.Open(d.cfg.dir("volumes"), d.cfg.Log); err != nil {
		return err
	}
	go d.volumeStore.Clear() // nothing waits for it: a large volume takes minutes
	d.volumes = operations.New(operations.Config{
		NodeID: d.node.ID, Store: d.volumeStore, State: d.state, Freezer: &d.freezer, Pauser: d.runtime,
		Freed: func(ctx context.Context, replica string) error { return d.agent.Freed(ctx, replica) }, // d.agent is set later
	})
	d.volumeStore.UseClock(d.clock.Now)
	d.volumeStore.Follow(d.node.ID, d.volumes.Binding)
	destination, err := d.cfg.Backup.Open()
	recipients, _ := recovery.ParseRecipients(d.cfg.Backup.Recipients) // validated if there is a destination
	d.backups = backup.New(backup.Config{
		Node: d.node.ID, State: d.state, Volumes: d.volumeStore, Freezer: d.volumes.Freezer, Nodes: d.peerTransport, Now: d.clock.Now, Log: d.cfg.Log,
		FetchImage:  func(ctx context.Context, ref string) error { _, err := d.images.Ensure(ctx, ref, ""); return err },
		Destination: backup.Destination{Store: destination, Recipients: recipients},
	})
	return err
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
