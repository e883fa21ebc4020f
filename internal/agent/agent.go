// Package agent runs the replicas that the store assigns to a node, and reports their status.
//
// Each replica is a task: a sequence of steps from assignment to a running container, and then to
// cleanup. Containers belong to the runtime's own process, so the agent can be killed and restarted
// at any time. It then adopts the running containers.
//
// It may import package holdfast and the lower layers (store, container, network, volume, sys). It
// gets images through its own Images interface.
package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"sync"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/apparmor"
	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/sys/selfcopy"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// State is the part of the store that the agent uses.
type State interface {
	Snapshot() *store.Snapshot
	Wait(ctx context.Context, after int64) (*store.Snapshot, error)
	Update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error
}

// Images provides local images, pulling them if necessary.
type Images interface {
	Ensure(ctx context.Context, ref, pullPolicy string) (Image, error)
}

// Image is an image on this node.
type Image struct {
	Config v1.Config
	Rootfs container.Rootfs
}

// Network is the part of the node's network that the agent uses.
type Network interface {
	Prepare(ctx context.Context, sandbox, netns string) error
	Connect(ctx context.Context, e network.Endpoint) error
	Release(ctx context.Context, sandbox string) error
	Apply(ctx context.Context, table network.Table) error
	Adopt(ctx context.Context, live map[string]string) (missing []string, err error)
	Ranges() ([]netip.Prefix, error)
}

// Volumes provides local directories to mount. volume.Store implements it.
type Volumes interface {
	Acquire(ctx context.Context, v holdfast.Volume, replica string, fill volume.Populate) (path string, err error)
	AcquireAnonymous(ctx context.Context, replica, target string, fill volume.Populate) (path string, err error)
	Subpath(ctx context.Context, name, replica, sub string) (path string, err error)
	Recover(ctx context.Context, v holdfast.Volume, snapshot string) error
	DatabaseState(name string) (path string, err error)
	Release(ctx context.Context, replica string) error
	Adopt(ctx context.Context, live []string) error
}

// Lease is the node's permission to run fenced replicas.
type Lease interface {
	// Wait blocks until the node holds the lease, or returns ctx's error.
	Wait(ctx context.Context) error
	// Holds reports whether the node holds the lease now.
	Holds() bool
}

// Config configures an Agent. Fields are required unless their comment describes a nil value.
type Config struct {
	Node    holdfast.Node // the record to register
	Store   State
	Runtime container.Runtime
	Images  Images
	Network Network
	Volumes Volumes
	DataDir string // for logs
	RunDir  string // for runtime files
	Sites   string // where static sites are unpacked for the node's gateway
	// Lease must be held before a fenced replica starts. Nil means always held, as in a single-node
	// cluster.
	Lease Lease
	// Names blocks until this node's DNS server has caught up with revision, or returns ctx's
	// error. Each container waits for it before starting. Nil means no wait.
	Names func(ctx context.Context, revision int64) error
	// Mounted, if set, blocks until a named volume can be acquired. A replicated one must be mounted first.
	Mounted func(ctx context.Context, volume string) error
	// Sessions blocks until this node's session store accepts password, or returns ctx's error. Each
	// container that uses the store waits for it before starting. Nil means no wait.
	Sessions func(ctx context.Context, password string) error
	// Unrouted calls AwaitUnrouted on another node, and returns when that does or the node is
	// unreachable. Nil means that there are no other nodes.
	Unrouted func(ctx context.Context, node, replica string)
	// Freezer freezes replicas for snapshots. Probe failures that it causes are ignored. Nil means
	// that replicas are never frozen.
	Freezer *Freezer
	// AppArmor provides the default profile. If it is nil, containers have a profile only if their
	// service names one.
	AppArmor *apparmor.Node
	// VM returns the current value of Node.VM. Nil means that the node runs no virtual machines.
	VM func() holdfast.Accelerator
	// MemoryAvailable returns the machine's available memory in bytes. Nil disables the detection
	// of memory pressure.
	MemoryAvailable func() (int64, error)
	PoolMin         int              // prewarmed sandboxes when idle
	PoolMax         int              // prewarmed sandboxes during a burst of starts
	Now             func() time.Time // the cluster's time
	Wall            func() time.Time // the machine's clock, which the runtime uses; default Now
	Log             *slog.Logger
}

// Agent runs the replicas of one node.
type Agent struct {
	node     holdfast.Node
	store    State
	runtime  container.Runtime
	images   Images
	network  Network
	volumes  Volumes
	lease    Lease
	names    func(ctx context.Context, revision int64) error
	unrouted func(ctx context.Context, node, replica string)
	mounted  func(ctx context.Context, volume string) error
	sessions func(ctx context.Context, password string) error
	apparmor *apparmor.Node
	memory   func() (left int64, err error)
	dataDir  string
	runDir   string
	now      func() time.Time
	wall     func() time.Time
	log      *slog.Logger
	pool     *pool
	freezer  *Freezer
	reports  *reporter
	sites    sites
	program  selfcopy.File
	vm       func() holdfast.Accelerator
	adopted  chan struct{}
	applied  progress // of the network table

	mu      sync.Mutex
	tasks   map[string]*task // by container ID, pre-start hooks included
	leaving bool             // the machine is shutting down, so no replica starts
	work    sync.WaitGroup
}

// New returns an agent that does nothing until Run.
func New(cfg Config) *Agent {
	if cfg.VM == nil {
		cfg.VM = func() holdfast.Accelerator { return "" }
	}
	if cfg.Wall == nil {
		cfg.Wall = cfg.Now
	}
	return &Agent{
		node: cfg.Node, store: cfg.Store, runtime: cfg.Runtime, images: cfg.Images, network: cfg.Network,
		volumes: cfg.Volumes, lease: cfg.Lease, names: cfg.Names, unrouted: cfg.Unrouted, apparmor: cfg.AppArmor, memory: cfg.MemoryAvailable,
		dataDir: cfg.DataDir, runDir: cfg.RunDir, now: cfg.Now, wall: cfg.Wall, sessions: cfg.Sessions, mounted: cfg.Mounted, log: cfg.Log,
		pool:    newPool(cfg.Runtime, cfg.Network, cfg.Log, cfg.PoolMin, cfg.PoolMax),
		reports: newReporter(cfg.Store, cfg.Log),
		freezer: cfg.Freezer,
		sites:   sites{dir: cfg.Sites},
		vm:      cfg.VM,
		program: selfcopy.File{Path: filepath.Join(cfg.DataDir, database.ManagerCommand)},
		adopted: make(chan struct{}),
		applied: progress{moved: make(chan struct{})},
		tasks:   map[string]*task{},
	}
}

// clusterTime converts a time that the runtime has read from the machine's clock.
func (a *Agent) clusterTime(t time.Time) time.Time {
	if t.IsZero() {
		return t
	}
	if off := a.now().Round(0).Sub(a.wall()); off.Abs() > time.Second {
		return t.Add(off)
	}
	return t
}

// Adopted is closed once the statuses of this node's replicas reflect what happened since the
// previous agent exited. Until then, the store may show replicas as ready that a reboot has killed.
func (a *Agent) Adopted() <-chan struct{} { return a.adopted }

// Run adopts the node's containers and follows the store until ctx is done. Containers keep running
// afterwards. It returns ctx's cause or the first fatal error.
func (a *Agent) Run(ctx context.Context) error {
	err := a.registerNode(ctx)
	// This node's member may be leaving, or a leader election may be in progress.
	for try := 0; try < 10 && errors.Is(err, holdfast.ErrUnavailable) && pause.For(ctx, 300*time.Millisecond) == nil; try++ {
		err = a.registerNode(ctx)
	}
	// A known node continues even if the store refuses writes, for example on a full disk, because
	// its containers need an agent.
	unregistered := err
	if _, known := a.store.Snapshot().Nodes.Get(a.node.ID); err != nil && (!known || !errors.Is(err, holdfast.ErrUnavailable)) {
		return fmt.Errorf("register node: %w", err)
	}
	if err := a.adopt(ctx); err != nil {
		return fmt.Errorf("adopt containers: %w", err)
	}
	close(a.adopted)
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return a.reports.run(ctx, a.taskCount) })
	group.Go(func() error { return a.pool.run(ctx) })
	group.Go(func() error { return a.watchContainers(ctx) })
	group.Go(func() error { return a.follow(ctx) })
	group.Go(func() error { return a.followNetwork(ctx) })
	group.Go(func() error { return a.heartbeat(ctx) })
	group.Go(func() error { return a.retryRegistration(ctx, unregistered) })
	err = group.Wait()
	a.work.Wait()
	return err
}

// follow reconciles the tasks with each snapshot.
func (a *Agent) follow(ctx context.Context) error {
	snap := a.store.Snapshot()
	for {
		a.reconcile(ctx, snap)
		next, err := a.store.Wait(ctx, snap.Revision)
		if err != nil {
			return err
		}
		snap = next
	}
}

// reconcile starts a task for each new replica of this node, and passes changes to running tasks.
func (a *Agent) reconcile(ctx context.Context, snap *store.Snapshot) {
	for id, replica := range snap.Replicas.All("") {
		if replica.Node != a.node.ID {
			continue
		}
		t := a.task(id)
		if t == nil {
			t = a.startTask(ctx, snap, *replica)
		}
		if t == nil {
			continue
		}
		t.applyDesired(replica)
		if replica.Desired == holdfast.Stop && snap.Drained(id) {
			t.confirmDrained()
		}
		if replica.Desired == holdfast.Stop && !replica.DrainUntil.IsZero() && isShutDown(snap, replica) {
			t.cutDrain()
		}
	}
	a.killOrphans(snap)
}

// isShutDown reports whether a user has stopped or removed r's service. That does not wait for clients to leave.
func isShutDown(snap *store.Snapshot, r *holdfast.Replica) bool {
	s, ok := snap.Services.Get(store.ServiceKey(r.App, r.Service))
	return !ok || s.Stopped || s.Removing
}

// startTask starts a task for a new replica. It returns nil if the replica has ended or cannot be
// started.
func (a *Agent) startTask(ctx context.Context, snap *store.Snapshot, replica holdfast.Replica) *task {
	if status, ok := snap.Statuses.Get(replica.ID); ok && status.State.Ended() {
		return nil
	}
	t, err := a.newTaskFor(snap, replica)
	if err != nil {
		a.log.Error("start replica", "replica", replica.ID, "err", err)
		return nil
	}
	t.applyDesired(&replica)
	a.launch(ctx, t, t.life())
	return t
}

func (a *Agent) newTaskFor(snap *store.Snapshot, replica holdfast.Replica) (*task, error) {
	release, ok := snap.ReleaseOfReplica(&replica)
	if !ok {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "release %d of %s/%s is not in the store", replica.Release, replica.App, replica.Service)
	}
	app, ok := snap.Apps.Get(replica.App)
	if !ok {
		app = &holdfast.App{Name: replica.App}
	}
	spec := specOf(snap, &release.Spec, &replica)
	if db := snap.DatabaseOf(replica.App, replica.Service); spec.Database != nil && db != nil && db.SystemID != "" {
		spec = spec.WithoutInitScripts()
	}
	return newTask(a, replica, *app, spec), nil
}

// launch registers t and runs life in a goroutine. t is unregistered when its replica's record is
// deleted.
func (a *Agent) launch(ctx context.Context, t *task, life func(context.Context)) {
	a.mu.Lock()
	if a.leaving {
		a.mu.Unlock()
		return
	}
	a.tasks[t.replica.ID] = t
	a.mu.Unlock()
	a.work.Go(func() {
		defer close(t.done)
		life(ctx)
	})
}

// register routes a container's exit to t until forget is called.
func (a *Agent) register(t *task) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.tasks[t.replica.ID] = t
}

func (a *Agent) forget(id string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.tasks, id)
}

func (a *Agent) task(id string) *task {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.tasks[id]
}

func (a *Agent) taskCount() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.tasks)
}

// killOrphans kills the tasks of deleted replicas, and unregisters them once they have ended.
func (a *Agent) killOrphans(snap *store.Snapshot) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, t := range a.tasks {
		if _, ok := snap.Replicas.Get(t.owner()); ok {
			continue
		}
		if closed(t.done) {
			delete(a.tasks, id)
			a.removeLog(id)
			continue
		}
		t.requestStop(&holdfast.Replica{StopReason: "its record was removed", Kill: true})
	}
}

// watchContainers delivers each container's exit to its task.
func (a *Agent) watchContainers(ctx context.Context) error {
	for ctx.Err() == nil {
		statuses, err := a.runtime.Watch(ctx)
		if err != nil {
			a.log.Warn("watch containers", "err", err)
			pause.For(ctx, time.Second) //nolint:errcheck // the loop asks ctx
			continue
		}
		for status := range statuses {
			if status.Phase == container.Exited {
				a.deliver(status)
			}
		}
	}
	return context.Cause(ctx)
}

func (a *Agent) deliver(status container.Status) {
	t := a.task(status.ID)
	if t == nil {
		return
	}
	select {
	case t.exited <- status:
	default: // already delivered
	}
}

func (a *Agent) logPath(replica string) string {
	return filepath.Join(a.dataDir, "logs", replica, "log")
}

func (a *Agent) filesDir(replica string) string { return filepath.Join(a.runDir, "files", replica) }
