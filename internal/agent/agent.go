// Package agent is a node's loop: it runs the replicas that the store assigns to its node and reports what they do.
//
// Each replica is a task: an ordered list of steps from assigned to running container, and back. Containers live in
// the runtime's own process, so the agent may be killed and started again at any time: it adopts what runs.
//
// May import the root package, pause and the floor below (store, container, network, volume); images come through the interface
// that it declares.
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

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/apparmor"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/volume"
)

// State is what the agent needs of the store.
type State interface {
	Snapshot() *store.Snapshot
	Wait(ctx context.Context, after int64) (*store.Snapshot, error)
	Update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error
}

// Images gives images that are on this node, pulling what is not.
type Images interface {
	Ensure(ctx context.Context, ref, pullPolicy string) (Image, error)
}

// Image is an image on this node.
type Image struct {
	Config v1.Config
	Rootfs container.Rootfs
}

// Network is what the agent needs of the node's network.
type Network interface {
	Prepare(ctx context.Context, sandbox, netns string) error
	Connect(ctx context.Context, e network.Endpoint) error
	Release(ctx context.Context, sandbox string) error
	Apply(ctx context.Context, table network.Table) error
	Adopt(ctx context.Context, live map[string]string) (missing []string, err error)
	Ranges() ([]netip.Prefix, error)
}

// Volumes gives directories of this node to mount; volume.Store is one.
type Volumes interface {
	Acquire(ctx context.Context, v holdfast.Volume, replica string, fill volume.Fill) (path string, err error)
	AcquireAnonymous(ctx context.Context, replica, target string, fill volume.Fill) (path string, err error)
	Subpath(ctx context.Context, name, replica, sub string) (path string, err error)
	Recover(ctx context.Context, v holdfast.Volume, snapshot string) error
	Release(ctx context.Context, replica string) error
	Adopt(ctx context.Context, live []string) error
}

// Lease is the node's right to run stateful replicas.
type Lease interface {
	// Wait returns when the node has it, or ctx's error.
	Wait(ctx context.Context) error
}

// Config of an Agent. All fields but Lease, Names, Unrouted and MemoryLeft are needed.
type Config struct {
	Node    holdfast.Node // as it is to be registered
	Store   State
	Runtime container.Runtime
	Images  Images
	Network Network
	Volumes Volumes
	DataDir string // logs are kept under it
	RunDir  string // short-lived files are kept under it
	Sites   string // the folder that static sites are unpacked to, for the node's gateway to read
	// Lease is waited for before a stateful replica starts. Nil: there is always one, as in a cluster of one.
	Lease Lease
	// Names returns when this node's containers resolve the names of the state at revision, or ctx's error. Each container
	// waits for it. Nil: they do at once.
	Names func(ctx context.Context, revision int64) error
	// Unrouted returns when AwaitUnrouted has on another node, or that cannot be asked. Nil: there are no others.
	Unrouted func(ctx context.Context, node, replica string)
	// Freezer is what freezes replicas for snapshots; probes that fail because of it do not count. Nil: nothing does.
	Freezer *Freezer
	// AppArmor gives containers their profile. Nil: they have none unless their service names one.
	AppArmor *apparmor.Node
	// MemoryLeft is how much of the machine's memory programs can still get, in bytes. Nil: there is always enough.
	MemoryLeft func() (int64, error)
	PoolMin    int // sandboxes parked at rest
	PoolMax    int // sandboxes parked while starts come fast
	Now        func() time.Time
	Log        *slog.Logger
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
	apparmor *apparmor.Node
	memory   func() (left int64, err error)
	dataDir  string
	runDir   string
	now      func() time.Time
	log      *slog.Logger
	pool     *pool
	freezer  *Freezer
	reports  *reporter
	sites    sites
	adopted  chan struct{}
	applied  progress // of the network table

	mu      sync.Mutex
	tasks   map[string]*task // by container ID, pre-start hooks included
	leaving bool             // the machine goes down: no replica starts
	work    sync.WaitGroup
}

// New returns an agent that does nothing until Run.
func New(cfg Config) *Agent {
	return &Agent{
		node: cfg.Node, store: cfg.Store, runtime: cfg.Runtime, images: cfg.Images, network: cfg.Network,
		volumes: cfg.Volumes, lease: cfg.Lease, names: cfg.Names, unrouted: cfg.Unrouted, apparmor: cfg.AppArmor, memory: cfg.MemoryLeft,
		dataDir: cfg.DataDir, runDir: cfg.RunDir, now: cfg.Now, log: cfg.Log,
		pool:    newPool(cfg.Runtime, cfg.Network, cfg.Log, cfg.PoolMin, cfg.PoolMax),
		reports: newReporter(cfg.Store, cfg.Log),
		freezer: cfg.Freezer,
		sites:   sites{dir: cfg.Sites},
		adopted: make(chan struct{}),
		applied: progress{moved: make(chan struct{})},
		tasks:   map[string]*task{},
	}
}

// Adopted is closed once the store tells of every replica of this node what became of it since an earlier agent ended.
// Until then it may call replicas ready that a reboot has ended.
func (a *Agent) Adopted() <-chan struct{} { return a.adopted }

// Run adopts what runs on the node and follows the store until ctx ends; containers go on. It returns ctx's cause,
// or the first error that it cannot live with.
func (a *Agent) Run(ctx context.Context) error {
	err := a.registerNode(ctx)
	// The member that this node follows may be leaving just now, or the members electing a leader.
	for try := 0; try < 10 && errors.Is(err, holdfast.ErrUnavailable) && pause.For(ctx, 300*time.Millisecond) == nil; try++ {
		err = a.registerNode(ctx)
	}
	// A known node goes on while the store refuses writes, as on a full disk: its containers need their agent.
	unregistered := err
	if _, known := a.store.Snapshot().Nodes.Get(a.node.ID); err != nil && (!known || !errors.Is(err, holdfast.ErrUnavailable)) {
		return fmt.Errorf("register node: %w", err)
	}
	if err := a.adopt(ctx); err != nil {
		return fmt.Errorf("adopt containers: %w", err)
	}
	close(a.adopted)
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return a.reports.run(ctx) })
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

// follow brings tasks in line with each snapshot.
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

// reconcile starts a task for each new replica of this node, and tells running ones what has changed for them.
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
		t.heed(replica)
		if replica.Desired == holdfast.Stop && drained(snap, id) {
			t.confirmDrained()
		}
	}
	a.killOrphans(snap)
}

// startTask starts a replica that is new here; nil when there is nothing to do for it.
func (a *Agent) startTask(ctx context.Context, snap *store.Snapshot, replica holdfast.Replica) *task {
	if status, ok := snap.Statuses.Get(replica.ID); ok && status.State.Ended() {
		return nil
	}
	t, err := a.newTaskFor(snap, replica)
	if err != nil {
		a.log.Error("start replica", "replica", replica.ID, "err", err)
		return nil
	}
	t.heed(&replica)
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
	return newTask(a, replica, *app, release.Spec), nil
}

// launch registers t and runs its life in a goroutine; t is forgotten when its record is reaped.
func (a *Agent) launch(ctx context.Context, t *task, life func(context.Context)) {
	a.mu.Lock()
	if a.leaving {
		a.mu.Unlock()
		return
	}
	a.tasks[t.replica.ID] = t
	a.mu.Unlock()
	a.work.Add(1)
	go func() {
		defer a.work.Done()
		defer close(t.done)
		life(ctx)
	}()
}

// register makes a container's exit reach t, until it is forgotten.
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

// killOrphans stops tasks whose record is gone, and forgets those that ended.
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
		t.askStop("its record was removed", nil, true)
	}
}

// watchContainers hands each container's end to its task.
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
	default: // told already
	}
}

// drained reports whether every gateway has confirmed that nothing is in flight to the replica. Those of nodes that are dead
// or were removed are not waited for: nothing comes from there.
func drained(snap *store.Snapshot, replica string) bool {
	for id, node := range snap.Nodes.All("") {
		if !node.Gateway || snap.Standing(id).Dead() || snap.Removed(id) {
			continue
		}
		d, ok := snap.Drains.Get(replica + "/" + id)
		if !ok || d.InFlight > 0 {
			return false
		}
	}
	return true
}

// routed reports whether gateways may send requests to replicas of spec.
func (a *Agent) routed(spec *holdfast.Spec) bool {
	if len(spec.Routes) > 0 {
		return true
	}
	for _, p := range spec.Ports {
		if p.Mode != "host" {
			return true
		}
	}
	return false
}

func (a *Agent) logPath(replica string) string {
	return filepath.Join(a.dataDir, "logs", replica, "log")
}

func (a *Agent) filesDir(replica string) string { return filepath.Join(a.runDir, "files", replica) }
