package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/agent/heartbeat"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/control"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/durable"
)

// pulseStream carries a node's beats to a member, and its acknowledgements back.
const pulseStream = "pulse"

// openHeartbeat makes this node's heart and, where it holds the state, its ear. That hears at once: other nodes' leases may need it.
func (d *process) openHeartbeat(ctx context.Context) error {
	cfg := heartbeat.Config{
		Node: d.node.ID, Store: d.state, Lease: d.cfg.Lease, Fence: fence{d.runtime}, Keeps: d.keepsLease, Remember: d.cfg.rememberEpoch,
		Dial: d.dialWitness, Now: supervisor.Boottime, Log: d.cfg.Log,
	}
	if d.cluster.HoldsState() {
		d.witness = control.NewWitness(d.state, d.node.ID, supervisor.Boottime, d.cfg.Log)
		d.cluster.witness.Store(d.witness)
		cfg.Local = d.witness.Hear
		ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
		ended := make(chan error, 1)
		go func() { ended <- d.witness.Run(ctx) }()
		d.onClose(func() error { cancel(); return <-ended })
	}
	d.pulse = heartbeat.New(cfg)
	return nil
}

func (d *process) dialWitness(ctx context.Context, member string) (net.Conn, error) {
	return d.cluster.dialer.Dial(ctx, member, pulseStream)
}

// epochFile has the epoch that this node renews its lease by, for the next agent of this boot.
func (cfg Config) epochFile() string { return filepath.Join(cfg.RunDir, "epoch.json") }

func (cfg Config) rememberEpoch(st *holdfast.Standing) error {
	text, err := json.Marshal(st)
	if err != nil {
		return fmt.Errorf("encode epoch: %w", err)
	}
	return durable.Write(cfg.epochFile(), text)
}

// openResumedLease goes on renewing the lease that an agent which crashed has left, until the pulse does. That needs the state, which may
// take an election to open, and the lease is shorter than that. It is for one start alone: an agent that never gets further does not
// look after its node, and others must take over.
func (d *process) openResumedLease(ctx context.Context) error {
	return d.resumeLease(ctx, func() (heartbeat.Fence, error) {
		err := d.openRuntime(ctx)
		return fence{d.runtime}, err
	})
}

// resumeLease is openResumedLease with the fence that openFence returns. It calls that only if there is a lease to resume.
func (d *process) resumeLease(ctx context.Context, openFence func() (heartbeat.Fence, error)) error {
	text, err := os.ReadFile(d.cfg.epochFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var last holdfast.Standing
	if err = errors.Join(err, os.Remove(d.cfg.epochFile())); err == nil {
		err = json.Unmarshal(text, &last)
	}
	if err != nil {
		return fmt.Errorf("read the epoch of the last agent: %w", err)
	}
	f, err := openFence()
	if err != nil {
		return err
	}
	nouns := []any{&last}
	for _, member := range last.Witnesses {
		if member != d.node.ID {
			nouns = append(nouns, &holdfast.Standing{Node: member, Role: holdfast.RoleMember})
		}
	}
	breath := heartbeat.New(heartbeat.Config{
		Node: d.node.ID, Store: past{store.NewSnapshot(0, nouns...)}, Fence: forwardOnly{f},
		Dial: d.dialWitness, Now: supervisor.Boottime, Log: d.cfg.Log,
	})
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), heartbeat.Absence)
	ended := make(chan error, 1)
	go func() { ended <- breath.Run(ctx) }()
	d.stopResumed = sync.OnceValue(func() error { cancel(); return <-ended })
	d.onClose(d.stopResumed)
	return nil
}

// past is the state as far as it is remembered.
type past struct{ snap *store.Snapshot }

func (p past) Snapshot() *store.Snapshot { return p.snap }

func (p past) Wait(ctx context.Context, _ int64) (*store.Snapshot, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func (p past) Update(context.Context, func(*store.Snapshot, *store.Tx) error) error {
	return holdfast.Errorf(holdfast.ErrUnavailable, "the state is not open yet")
}

// forwardOnly is a fence that is never set back: the last agent may have left a longer lease.
type forwardOnly struct{ heartbeat.Fence }

func (f forwardOnly) Move(ctx context.Context, until time.Duration) error {
	stands, err := f.Stands(ctx)
	if err != nil || stands == 0 || until != 0 && until <= stands {
		return err
	}
	return f.Fence.Move(ctx, until)
}

// keepsLease reports whether others are not to take this node for dead while no agent runs: it has something that goes on, or the
// next agent starts at once.
func (d *process) keepsLease(why error) bool {
	return errors.Is(why, ErrRestart) || errors.Is(why, ErrInstalled) || !IsRemoval(why) && d.hasReplicas()
}

// servePulse hears the node at the other end, whose name is its certificate's.
func (b *Membership) servePulse(_ context.Context, conn *cluster.Conn) {
	w := b.witness.Load()
	if w == nil || conn.Peer.Kind != cluster.NodeKind {
		return
	}
	if err := w.Serve(conn.Peer.ID, conn); err != nil {
		b.cfg.Log.Debug("beats end", "err", err)
	}
}

// fence is the supervisor's, as the pulse moves it.
type fence struct{ supervisor *supervisor.Client }

func (f fence) Stands(ctx context.Context) (time.Duration, error) {
	at, err := f.supervisor.Fence(ctx)
	return at.Until, err
}

func (f fence) Move(ctx context.Context, until time.Duration) error {
	return f.supervisor.MoveFence(ctx, supervisor.Fence{Until: until})
}

// loadStream carries what a node measures: lines of JSON.
const loadStream = "load"

// serveLoads tells a member what this node measures.
func (b *Membership) serveLoads(ctx context.Context, conn *cluster.Conn) {
	l := b.loads.Load()
	if l == nil || !b.IsMember(conn.Peer) {
		return
	}
	out := json.NewEncoder(conn)
	err := l.watchLocal(ctx, func(loads []holdfast.Load) bool {
		conn.SetWriteDeadline(time.Now().Add(5 * time.Second)) //nolint:errcheck // the write tells
		return out.Encode(loads) == nil
	})
	if err != nil && ctx.Err() == nil {
		b.cfg.Log.Debug("tell load", "err", err)
	}
}

// watchThere reads what another node measures.
func (b *Membership) watchThere(ctx context.Context, node string, yield func([]holdfast.Load) bool) error {
	conn, err := b.dialer.Dial(ctx, node, loadStream)
	if err != nil {
		return fmt.Errorf("watch the load of node %s: %w", node, err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	for in := json.NewDecoder(conn); ; {
		var measured []holdfast.Load
		if err := in.Decode(&measured); err != nil {
			return fmt.Errorf("watch the load of node %s: %w", node, err)
		}
		if !yield(measured) {
			return nil
		}
	}
}

// hearing is what other nodes' streams are answered by, once this process is that far.
type hearing struct {
	witness atomic.Pointer[control.Witness] // nil where the state is not held
	loads   atomic.Pointer[Loads]
}
