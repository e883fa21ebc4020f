// Package storage runs a node's part of the replicated volumes. The storage process (Run) keeps the copies and serves the primaries
// as devices, and outlives the agent. The agent's Manager gives it orders, reports on its copies, and mounts the devices.
package storage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/holdfast/holdfast/internal/agent/datadir"
	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/membership/sideport"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/volume/block"
	"github.com/holdfast/holdfast/internal/volume/fusefile"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures the storage process.
type Config struct {
	DataDir, RunDir string // the agent's
	VolumeDir       string // of its volume store
	ListenFile      string // has its --listen
	CgroupParent    string
	Version         string // of this build
	Log             *slog.Logger
}

// AdminSocket returns the socket at which the storage process serves the agent.
func (cfg Config) AdminSocket() string { return filepath.Join(cfg.RunDir, "storage.sock") }

func (cfg Config) handoverSocket() string { return filepath.Join(cfg.RunDir, "storage-handover.sock") }

func (cfg Config) deviceFile(id string) string { return filepath.Join(cfg.RunDir, "device-"+id) }

func (cfg Config) copyDir(rv *holdfast.ReplicatedVolume) string {
	return filepath.Join(cfg.VolumeDir, ".copies", rv.Volume+"."+rv.ID)
}

const (
	stream = "volume"
	// backgroundRate limits the resynchronization and scrubbing of all volumes together, in bytes per second.
	backgroundRate = 64 << 20
	// pollEvery is the longest time for which a request for the status waits for a change.
	pollEvery   = 2 * time.Second
	dialTimeout = 2 * time.Second
)

// orders is all that the storage process knows of the cluster.
type orders struct {
	Volumes map[string]*holdfast.ReplicatedVolume // by ID; those of which this node is a member
	Peers   map[string]peer                       // their members, by node ID
}

type peer struct {
	Node      holdfast.Node // only its ID, address and port
	Principal *holdfast.Principal
}

// status is the storage process's report to the agent.
type status struct {
	Ordered bool                  // it has had orders from an agent
	Copies  map[string]copyStatus // by ID
}

type copyStatus struct {
	holdfast.VolumeCopy
	Exported bool // it is served as a device
}

// process is the storage process. It never does I/O under its lock, so it responds while a disk hangs.
type process struct {
	Config
	node    string
	port    sideport.Port
	limiter *rate.Limiter
	changed chan struct{}
	polled  atomic.Bool // by an agent, since the last check

	mu      sync.Mutex
	orders  orders
	ordered bool
	frozen  bool // it is handing over or stopping, and accepts no changes
	copies  map[string]*heldCopy
}

type heldCopy struct {
	*block.Member
	stop    context.CancelFunc
	stopped chan struct{}
	err     error   // of Run, once stopped
	device  *device // nil unless it is exported
}

// Run is the storage process. It takes over from the running one, if any, and serves until ctx is done or a successor takes over.
func Run(ctx context.Context, cfg Config) error {
	node, err := datadir.NodeID(cfg.DataDir)
	if err != nil {
		return err
	}
	p := &process{
		Config: cfg, node: node, limiter: rate.NewLimiter(backgroundRate, 16*block.MaxIO), changed: make(chan struct{}, 1), copies: map[string]*heldCopy{},
	}
	lock, err := p.takeOver()
	if err != nil {
		return fmt.Errorf("take over from the previous storage process: %w", err)
	}
	admin, err := subprocess.ListenInPlace(cfg.AdminSocket())
	if err != nil {
		return fmt.Errorf("listen for the agent: %w", err)
	}
	ctx, end := context.WithCancel(ctx)
	defer end()
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { p.listen(ctx); return nil })
	group.Go(func() error { p.failOrphans(ctx); return nil })
	group.Go(func() error { return subprocess.ServeHTTP(ctx, admin, p.adminHandler()) })
	next := &successor{process: p}
	group.Go(func() error {
		defer end()
		return subprocess.AwaitSuccessor(ctx, cfg.handoverSocket(), next.accept, cfg.Log)
	})
	err = group.Wait()
	return errors.Join(err, next.finish(lock))
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// listen keeps the port open until ctx is done.
func (p *process) listen(ctx context.Context) {
	defer p.port.Close()
	cfg := sideport.Config{
		DataDir: p.DataDir, ListenFile: p.ListenFile, Offset: cluster.StoragePortOffset,
		Log: p.Log, Streams: map[string]func(context.Context, *cluster.Conn){stream: p.servePeer},
		Admit: func(id cluster.Identity) error { return cluster.Admitted(p.peer(id.ID).Principal, id) },
	}
	for reported, wait := "", time.Duration(0); pause.For(ctx, wait) == nil; wait = pollEvery {
		err := p.port.Refresh(ctx, cfg)
		if err != nil && err.Error() != reported {
			p.Log.Warn("listen for other nodes", "err", err)
		}
		reported = fmt.Sprint(err)
	}
}

// failOrphans fails the primaries that wait for a standby while no agent runs. An agent that waits for such a volume cannot exit,
// so no other could start and bring new orders.
func (p *process) failOrphans(ctx context.Context) {
	for pause.For(ctx, 5*pollEvery) == nil {
		if p.polled.Swap(false) {
			continue
		}
		p.mu.Lock()
		for id, c := range p.copies {
			if rv := p.orders.Volumes[id]; rv != nil && c.device != nil && alone(rv, c.Status()) {
				go c.Fail(errors.New("it has neither an agent nor a standby"))
			}
		}
		p.mu.Unlock()
	}
}

// alone reports whether a primary needs a standby, and none that would do is connected.
func alone(rv *holdfast.ReplicatedVolume, primary holdfast.VolumeCopy) bool {
	return len(rv.Sync) > 0 && !slices.ContainsFunc(rv.Sync, func(node string) bool { _, ok := primary.Lag[node]; return ok })
}

func (p *process) peer(node string) peer {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.orders.Peers[node]
}

func (p *process) copy(id string) *heldCopy {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.copies[id]
}

func (p *process) servePeer(_ context.Context, conn *cluster.Conn) {
	defer conn.Close()
	timeout := time.AfterFunc(dialTimeout, func() { conn.Close() })
	hello, err := block.ReadHello(conn)
	if c := p.copy(hello.ID); timeout.Stop() && c != nil {
		err = c.Serve(conn.Peer.ID, hello, conn)
	}
	p.Log.Debug("serve a primary", "node", conn.Peer.ID, "err", err)
}

func (p *process) dial(ctx context.Context, node string) (net.Conn, error) {
	e, to := p.port.Endpoint(), p.peer(node)
	if e == nil || to.Principal == nil {
		return nil, errors.New("the node or its credentials are not known yet")
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := e.Dial(ctx, &to.Node, cluster.StoragePortOffset, stream)
	if err != nil {
		return nil, err
	}
	return sideport.CloseWith(e.Life, conn), nil
}

// obeyLocked opens, updates and closes copies as the orders say.
func (p *process) obeyLocked() {
	for id, c := range p.copies {
		if rv := p.orders.Volumes[id]; rv != nil {
			c.Order(rv)
		} else {
			c.stop()
		}
	}
	for id, rv := range p.orders.Volumes {
		if p.copies[id] == nil {
			p.openLocked(rv, "")
		}
	}
	signal(p.changed)
}

func (p *process) openLocked(rv *holdfast.ReplicatedVolume, incarnation string) *heldCopy {
	ctx, stop := context.WithCancel(context.Background())
	c := &heldCopy{stop: stop, stopped: make(chan struct{}), Member: block.NewMember(block.Config{
		Node: p.node, Incarnation: incarnation, Open: block.Dir(p.copyDir(rv)), Dial: p.dial, Throttle: p.limiter.WaitN,
		Changed: func() { signal(p.changed) }, Log: p.Log,
	}, rv)}
	p.copies[rv.ID] = c
	go func() {
		c.err = c.Run(ctx)
		close(c.stopped)
		p.mu.Lock()
		defer p.mu.Unlock()
		if delete(p.copies, rv.ID); !p.frozen {
			p.obeyLocked() // it may be wanted again by now
		}
	}()
	return c
}

var errFrozen = errors.New("the storage process is being replaced")

func (p *process) adminHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintf(w, "%s %d\n", p.Version, os.Getpid()) })
	mux.HandleFunc("POST /status", func(w http.ResponseWriter, r *http.Request) {
		p.polled.Store(true)
		select {
		case <-p.changed:
		case <-time.After(pollEvery):
		case <-r.Context().Done():
		}
		json.NewEncoder(w).Encode(p.status()) //nolint:errcheck // the client is gone
	})
	handle := func(pattern string, do func(*http.Request) error) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if err := do(r); err != nil {
				http.Error(w, err.Error(), http.StatusConflict)
			}
		})
	}
	handle("POST /orders", func(r *http.Request) error {
		var next orders
		if err := json.NewDecoder(r.Body).Decode(&next); err != nil {
			return err
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.frozen {
			return errFrozen
		}
		p.orders, p.ordered = next, true
		p.obeyLocked()
		return nil
	})
	handle("POST /export/{id}", func(r *http.Request) error { return p.export(r.PathValue("id")) })
	handle("POST /fail/{id}", func(r *http.Request) error {
		var why string
		err := json.NewDecoder(r.Body).Decode(&why)
		if c := p.copy(r.PathValue("id")); c != nil && err == nil {
			c.Fail(errors.New(why))
		}
		return err
	})
	return mux
}

func (p *process) status() status {
	p.mu.Lock()
	defer p.mu.Unlock()
	st := status{Ordered: p.ordered, Copies: map[string]copyStatus{}}
	for id, c := range p.copies {
		st.Copies[id] = copyStatus{c.Status(), c.device != nil}
	}
	return st
}

// device is a FUSE connection that is being served.
type device struct {
	conn *os.File
	idle chan struct{} // closed when it is no longer served
}

// export mounts a primary at its device file. An earlier device fails first, so that there is never a second writer.
func (p *process) export(id string) error {
	c := p.copy(id)
	if c == nil || c.Primary() == nil {
		return block.ErrClosed
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.frozen {
		return errFrozen
	}
	conn, err := fusefile.Mount(p.deviceFile(id))
	if err == nil {
		p.serveLocked(c, conn)
	}
	return err
}

// serveLocked serves conn until the primary's term ends, and then closes it. If its deadline passes, conn stays open for a handover.
func (p *process) serveLocked(c *heldCopy, conn *os.File) {
	old, d := c.device, &device{conn, make(chan struct{})}
	c.device = d
	signal(p.changed)
	go func() {
		defer close(d.idle)
		if old != nil {
			if old.conn != conn {
				old.conn.Close()
			}
			<-old.idle
		}
		if primary := c.Primary(); primary != nil {
			go func() {
				select {
				case <-primary.Done():
					d.closeUnlessIdle()
				case <-d.idle:
				}
			}()
			if errors.Is(fusefile.Serve(conn, primary, holdfast.MaxVolumeSize), os.ErrDeadlineExceeded) {
				return
			}
		}
		conn.Close()
		p.mu.Lock()
		defer p.mu.Unlock()
		if c.device == d {
			c.device = nil
			signal(p.changed)
		}
	}()
}

func (d *device) closeUnlessIdle() {
	select {
	case <-d.idle:
	default:
		d.conn.Close()
	}
}
