// Package backup manages the volume snapshots on one node. It takes scheduled snapshots of local
// volumes, fetches copies from other nodes, uploads them, and deletes old ones. It sends and receives volumes that move,
// sets aside the stale data of those that are now elsewhere, and reports which volumes exist on this node and which are
// missing. Its durable state is on disk and in the store.
//
// It may import package holdfast, internal/plan, internal/plan/backup, internal/store,
// internal/sys/pause and internal/volume.
package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/internal/plan"
	policy "github.com/holdfast/holdfast/internal/plan/backup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// State is the part of the store that a Manager uses.
type State interface {
	Snapshot() *store.Snapshot
	Wait(ctx context.Context, after int64) (*store.Snapshot, error)
	Update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error
}

// Config configures a Manager. All fields except Nodes and Destination are required.
type Config struct {
	Node    string
	State   State
	Volumes *volume.Store
	// Freezer returns a freezer for the replicas that use a volume.
	Freezer func(volume string) volume.Freezer
	// FetchImage makes an image available on this node.
	FetchImage  func(ctx context.Context, ref string) error
	Nodes       http.RoundTripper // to other nodes, by ID; nil without a cluster
	Destination Destination
	Now         func() time.Time
	Log         *slog.Logger
}

// Manager manages the snapshots of one node.
type Manager struct {
	Config
	listed  map[string]ownSnapshots // by volume; used only by syncLocal
	uploads map[string]upload       // by volume; used only by syncUploads

	senders  sync.Map // *volume.Sender, by senderKey
	incoming sync.Map // *sync.Mutex that a receiver holds, by volume

	mu      sync.Mutex
	retryAt map[string]time.Time // next retry after a failure, by volume
	sending map[string]int       // transfers in progress, by volume@id
}

// New returns a Manager that does nothing until Run.
func New(cfg Config) *Manager {
	return &Manager{Config: cfg, listed: map[string]ownSnapshots{}, uploads: map[string]upload{}, retryAt: map[string]time.Time{}, sending: map[string]int{}}
}

const (
	pollInterval = time.Second
	retryAfter   = time.Minute
	writeLimit   = 10 * time.Second
	stalledFor   = 30 * time.Second
	baseInQuery  = "base"
)

// Path is the URL path at which a node serves its snapshots on the cluster port.
const Path = "/snapshots"

// Run manages snapshots until ctx is done, and returns its cause. It takes one snapshot and fetches
// one copy at a time, to limit disk and network load.
func (k *Manager) Run(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return k.loop(ctx, k.syncLocal) })
	group.Go(func() error { return k.loop(ctx, k.reportBindings) })
	group.Go(func() error { return k.loop(ctx, k.syncUploads) })
	if k.Nodes != nil {
		group.Go(func() error { return k.loop(ctx, k.syncCopies) })
		group.Go(func() error { return k.loop(ctx, k.settleMoves) })
		group.Go(func() error { return k.followMoves(ctx) })
	}
	return group.Wait()
}

func (k *Manager) loop(ctx context.Context, look func(context.Context, *store.Snapshot)) error {
	for {
		select {
		case <-time.After(pause.Aligned(pollInterval)):
			look(ctx, k.State.Snapshot())
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// syncLocal handles the volumes that are bound to this node, and those that no longer are.
func (k *Manager) syncLocal(ctx context.Context, snap *store.Snapshot) {
	for _, h := range snap.VolumeBindings.All("") {
		if h.Epoch > 0 && !h.PerNode && snap.BindingOn(h.Volume, k.Node).Node != k.Node {
			k.setAside(ctx, snap, h)
		}
	}
	for _, d := range policy.Jobs(snap) {
		if ctx.Err() != nil {
			return
		}
		if b := k.record(snap, d); b != nil && b.Snapshot != "" && !k.Volumes.HasSnapshot(b.Volume, b.Snapshot) {
			k.recordSnapshot(ctx, d, "", nil) // a user removed it
		}
		switch {
		case d.Binding.Node == k.Node, d.Binding.Node == "" && k.uses(d):
			k.take(ctx, snap, d)
		case !policy.Keeps(snap, d, k.Node):
			k.drop(ctx, d)
		}
	}
}

// uses reports whether the volume is in use here. An unbound volume may be in use on every node.
func (k *Manager) uses(d policy.Job) bool {
	info, err := k.Volumes.Inspect(d.Volume.Name)
	return err == nil && len(info.Users) > 0
}

// record returns this node's backup record for a volume, or nil.
func (k *Manager) record(snap *store.Snapshot, d policy.Job) *holdfast.Backup {
	b, _ := snap.Backups.Get(store.BackupKey(d.Volume.Name, k.Node))
	return b
}

// take takes a snapshot when one is due, and announces the newest, scheduled or manual, to the nodes that hold copies.
func (k *Manager) take(ctx context.Context, snap *store.Snapshot, d policy.Job) {
	name := d.Volume.Name
	if m := snap.MoveOf(name); m != nil && m.Exclusive() { // it would add to the downtime
		return
	}
	info, err := k.Volumes.Inspect(name)
	if errors.Is(err, holdfast.ErrNotFound) || err == nil && !info.Matches(snap.BindingOn(name, k.Node)) {
		return // it is missing, or its next replica creates it
	}
	var own ownSnapshots
	if err == nil {
		own, err = k.own(info)
	}
	if err == nil && !k.backingOff(name) && k.due(snap, d, info, own.scheduled) {
		own.newest, err = k.Volumes.Schedule(ctx, name, policy.Reason(d.Volume.Snapshots), k.Freezer(name))
	}
	if err != nil {
		if !k.backingOff(name) {
			k.failed(ctx, d, fmt.Errorf("take snapshot: %w", err))
		}
		return
	}
	if b := k.record(snap, d); own.newest.ID != "" && (b == nil || b.Snapshot != own.newest.ID || b.Failed != "" && !k.backingOff(name)) {
		k.rotate(name, info.ID, d.Volume.Snapshots.Keep, own.newest.ID)
		k.recordSnapshot(ctx, d, "", &own.newest)
	}
}

// ownSnapshots summarizes the snapshots that this node took of a volume.
type ownSnapshots struct {
	newest    volume.Snapshot // scheduled or manual; zero: none
	scheduled time.Time       // of the newest scheduled one
	added     uint64          // volume.Store.Added when they were listed
}

// own lists a volume's snapshots only if they may have changed.
func (k *Manager) own(info volume.Info) (ownSnapshots, error) {
	own := ownSnapshots{added: k.Volumes.Added()}
	if was := k.listed[info.Name]; was.added == own.added && was.newest.VolumeID == info.ID && k.Volumes.HasSnapshot(info.Name, was.newest.ID) {
		return was, nil
	}
	all, err := k.Volumes.Snapshots(info.Name)
	for _, s := range all {
		switch {
		case s.VolumeID != info.ID || s.From != "" || s.Created.Before(info.Created):
		case s.Scheduled:
			own.newest, own.scheduled = s, s.Created
		case s.Manual:
			own.newest = s
		}
	}
	k.listed[info.Name] = own
	return own, err
}

func (k *Manager) due(snap *store.Snapshot, d policy.Job, info volume.Info, last time.Time) bool {
	if last.IsZero() && policy.FirstDue(snap, info.Created, info.Users, k.Now()) {
		return true
	}
	next := policy.Next(d.Volume.Snapshots, cmp.Or(last, info.Created))
	return !next.IsZero() && !next.After(k.Now())
}

// rotate removes all but the newest keep of the scheduled snapshots of the volume with the given identity, and never the one named
// spare. Snapshots of other volumes that had the same name stay. What cannot be removed now is tried again next time.
func (k *Manager) rotate(name, identity string, keep int, spare string) {
	all, err := k.Volumes.Snapshots(name)
	if err != nil {
		k.Log.Warn("prune snapshots", "volume", name, "err", err)
		return
	}
	all = slices.DeleteFunc(all, func(s volume.Snapshot) bool { return !s.Scheduled || s.VolumeID != identity })
	for _, s := range all[:max(0, len(all)-keep)] {
		if s.ID == spare || k.isSending(s.Volume, s.ID) {
			continue
		}
		if err := k.Volumes.RemoveSnapshot(s.Volume, s.ID); err != nil {
			k.Log.Warn("remove snapshot", "volume", s.Volume, "snapshot", s.ID, "err", err)
		}
	}
}

// drop deletes local copies that other nodes now hold.
func (k *Manager) drop(ctx context.Context, d policy.Job) {
	snap := k.State.Snapshot()
	current, ok := snap.Backups.Get(store.BackupKey(d.Volume.Name, d.Binding.Node))
	if !ok || current.Snapshot == "" || d.Binding.Missing || k.record(snap, d) == nil {
		return
	}
	k.rotate(d.Volume.Name, current.VolumeID, 0, "")
	k.update(ctx, func(_ *store.Snapshot, tx *store.Tx) {
		tx.Delete(&holdfast.Backup{Volume: d.Volume.Name, Node: k.Node})
	})
}

// syncCopies fetches the snapshots that this node should hold copies of.
func (k *Manager) syncCopies(ctx context.Context, snap *store.Snapshot) {
	for _, d := range policy.Jobs(snap) {
		if ctx.Err() != nil {
			return
		}
		if slices.Contains(policy.Holders(snap, d), k.Node) && !snap.NodeStatus(d.Binding.Node).Dead() {
			k.copy(ctx, snap, d)
		}
	}
}

// copy fetches the newest snapshot of a volume, unless it is already here.
func (k *Manager) copy(ctx context.Context, snap *store.Snapshot, d policy.Job) {
	name, home := d.Volume.Name, d.Binding.Node
	theirs, ok := snap.Backups.Get(store.BackupKey(name, home))
	if !ok || theirs.Snapshot == "" || theirs.Copy() || k.backingOff(name) {
		return
	}
	if b := k.record(snap, d); b != nil && b.From == home && b.Taken.Equal(theirs.Taken) && b.Failed == "" {
		return
	}
	newest, err := k.nearest(theirs)
	if err == nil && !newest.Created.Equal(theirs.Taken) {
		newest, err = k.fetch(ctx, d, theirs, newest.Created)
	}
	switch {
	case errors.Is(err, holdfast.ErrNotFound): // replaced by a newer one
	case err != nil:
		k.failed(ctx, d, fmt.Errorf("copy it from node %s: %w", snap.NodeName(home), err))
	default:
		k.rotate(name, newest.VolumeID, d.Volume.Snapshots.Keep, newest.ID)
		k.recordSnapshot(ctx, d, home, &newest)
	}
}

// nearest returns this node's copy of b's snapshot, or else of the newest one before it; the zero Snapshot if it has none.
func (k *Manager) nearest(b *holdfast.Backup) (volume.Snapshot, error) {
	all, err := k.Volumes.Snapshots(b.Volume)
	for _, s := range slices.Backward(all) {
		if s.From == b.Node && s.VolumeID == b.VolumeID && !s.Created.After(b.Taken) {
			return s, nil
		}
	}
	return volume.Snapshot{}, err
}

// slowDisk is the throughput that timeouts allow for, in bytes per second.
const slowDisk = 10 << 20

// fetch downloads a snapshot from the node that took it. base is the time of a snapshot that the
// node may send a delta against.
func (k *Manager) fetch(ctx context.Context, d policy.Job, b *holdfast.Backup, base time.Time) (volume.Snapshot, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	patience := stalledFor
	if !base.IsZero() { // no data flows while the sender compares a file, or while this node copies one
		patience += time.Duration(b.Bytes/slowDisk) * time.Second
	}
	stalled := time.AfterFunc(patience, func() {
		cancel(holdfast.Errorf(holdfast.ErrUnavailable, "no data received for %v", patience))
	})
	defer stalled.Stop()
	from := "https://" + b.Node + Path + "/" + url.PathEscape(b.Volume) + "/" + url.PathEscape(b.Snapshot)
	if !base.IsZero() {
		from += "?" + baseInQuery + "=" + url.QueryEscape(base.Format(time.RFC3339Nano))
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, from, nil)
	if err != nil {
		return volume.Snapshot{}, err
	}
	resp, err := k.Nodes.RoundTrip(req)
	if err != nil {
		return volume.Snapshot{}, err
	}
	defer resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusOK:
	case http.StatusNotFound:
		return volume.Snapshot{}, holdfast.Errorf(holdfast.ErrNotFound, "it has no such snapshot")
	default:
		return volume.Snapshot{}, holdfast.Errorf(holdfast.ErrUnavailable, "it responded with %s", resp.Status)
	}
	snap := volume.Snapshot{
		Volume: b.Volume, VolumeID: b.VolumeID, Created: b.Taken, From: b.Node, Scheduled: true, Reason: "copy, " + policy.Reason(d.Volume.Snapshots), Labels: d.Volume.Labels,
	}
	return k.Volumes.Receive(ctx, snap, base, progress{resp.Body, func(int) { stalled.Reset(patience) }})
}

// progress calls onRead after each read that returns data.
type progress struct {
	r      io.Reader
	onRead func(n int)
}

func (p progress) Read(b []byte) (int, error) {
	n, err := p.r.Read(b)
	if n > 0 {
		p.onRead(n)
	}
	return n, err
}

// setAside turns the local data of a volume that was recovered on another node into a snapshot.
func (k *Manager) setAside(ctx context.Context, snap *store.Snapshot, h *holdfast.VolumeBinding) {
	info, err := k.Volumes.Inspect(h.Volume)
	if errors.Is(err, holdfast.ErrNotFound) || err == nil && (info.Epoch >= h.Epoch || len(info.Users) > 0) {
		return
	}
	var kept volume.Snapshot
	how := "was recreated on"
	if h.Lost == "" && h.Snapshot != "" {
		how = "has moved to"
	}
	if err == nil {
		kept, err = k.Volumes.SetAside(h.Volume, "set aside: the volume "+how+" node "+snap.NodeName(h.Node))
	}
	if err != nil {
		k.Log.Warn("set a volume aside", "volume", h.Volume, "err", err)
		return
	}
	text := "it was empty"
	if kept.ID != "" {
		text = "kept as " + h.Volume + "@" + kept.ID
	}
	text = fmt.Sprintf("node %s has an outdated copy of volume %s, which %s node %s: %s", snap.NodeName(k.Node), h.Volume, how, snap.NodeName(h.Node), text)
	k.Log.Warn(text)
	k.update(ctx, func(snap *store.Snapshot, tx *store.Tx) {
		tx.Event(holdfast.Event{Type: holdfast.VolumeSetAside, App: plan.AppOfVolume(snap, h.Volume), Node: k.Node, Message: text})
	})
}

// recordSnapshot records which snapshot of a volume this node has. s is nil if there is none.
func (k *Manager) recordSnapshot(ctx context.Context, d policy.Job, from string, s *volume.Snapshot) {
	k.mu.Lock()
	delete(k.retryAt, d.Volume.Name)
	k.mu.Unlock()
	b := holdfast.Backup{Volume: d.Volume.Name, Node: k.Node, From: cmp.Or(from, k.Node)}
	if s != nil {
		b.Snapshot, b.Taken, b.Bytes, b.VolumeID = s.ID, s.Created, s.Bytes, s.VolumeID
	}
	k.update(ctx, func(snap *store.Snapshot, tx *store.Tx) {
		was, ok := snap.Backups.Get(store.BackupKey(b.Volume, b.Node))
		if ok && d.Volume.Snapshots.Upload && !b.Copy() {
			b.UploadFailed = was.UploadFailed
		}
		if !ok || *was != b {
			tx.Put(&b)
		}
	})
}

// failed records a snapshot failure and schedules a retry. Repeated failures produce one event.
func (k *Manager) failed(ctx context.Context, d policy.Job, err error) {
	if ctx.Err() != nil {
		return
	}
	wait := retryAfter
	if every := d.Volume.Snapshots.Every.Std(); every > 0 {
		wait = min(wait, every)
	}
	if errors.Is(err, volume.ErrPauseLimit) { // each attempt freezes the service for the whole limit
		wait = max(retryAfter, min(time.Hour, policy.Next(d.Volume.Snapshots, k.Now()).Sub(k.Now())))
	}
	k.mu.Lock()
	k.retryAt[d.Volume.Name] = k.Now().Add(wait)
	k.mu.Unlock()
	k.Log.Warn("keep a snapshot", "volume", d.Volume.Name, "err", err)
	k.update(ctx, func(snap *store.Snapshot, tx *store.Tx) {
		b := holdfast.Backup{Volume: d.Volume.Name, Node: k.Node, From: k.Node}
		if was, ok := snap.Backups.Get(store.BackupKey(b.Volume, b.Node)); ok {
			b = *was
		}
		if b.Failed == err.Error() {
			return
		}
		if b.Failed == "" {
			tx.Event(holdfast.Event{
				Type: holdfast.SnapshotFailed, App: d.App, Node: k.Node,
				Message: fmt.Sprintf("no new snapshot of volume %s on node %s: %v", b.Volume, snap.NodeName(k.Node), err),
			})
		}
		b.Failed = err.Error()
		tx.Put(&b)
	})
}

// backingOff reports whether a volume's retry delay has not elapsed yet.
func (k *Manager) backingOff(name string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.retryAt[name].After(k.Now())
}

// update commits a change. It only logs errors, because the next pass retries.
func (k *Manager) update(ctx context.Context, change func(*store.Snapshot, *store.Tx)) {
	ctx, cancel := context.WithTimeout(ctx, writeLimit)
	defer cancel()
	err := k.State.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error { change(snap, tx); return nil })
	if err != nil {
		k.Log.Warn("record volume snapshot status", "err", err)
	}
}
