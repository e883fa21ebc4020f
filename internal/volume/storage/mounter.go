package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/diskspace"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// checkEvery is how often a mounted file system is checked for errors, free space and new data.
const checkEvery = 5 * time.Second

// situation is what a mounter acts on.
type situation struct {
	rv       *holdfast.ReplicatedVolume // nil unless this node has its primary
	binding  holdfast.VolumeBinding
	move     *holdfast.Move // nil unless a switchover or conversion starts from this node
	leads    bool           // the copy accepts writes
	alone    bool           // it needs a standby and has none
	exported bool
	capacity int64 // bytes
}

// result is what a mounter has achieved for the volume with an ID.
type result struct {
	id string
	holdfast.VolumeMount
}

// mounter keeps a volume mounted while this node has its primary. Each has a goroutine, because its I/O can block for long.
type mounter struct {
	*Manager
	name       string
	situation  atomic.Pointer[situation]
	result     atomic.Pointer[result]
	cancelStep atomic.Pointer[context.CancelFunc]
	wake       chan struct{}

	state      result
	fs         *fileSystem // nil unless it is mounted
	conversion *volume.Conversion
	cutOff     time.Time // since when the node has had neither a lease nor a standby
}

func (m *Manager) startMounter(ctx context.Context, name string) {
	if _, runs := m.mounters.Load(name); !runs {
		w := &mounter{Manager: m, name: name, wake: make(chan struct{}, 1)}
		w.result.Store(new(result))
		m.mounters.Store(name, w)
		go w.run(ctx)
	}
}

// directMounters wakes the mounters whose situation has changed.
func (m *Manager) directMounters(ctx context.Context, snap *store.Snapshot) {
	st := m.status.Load()
	if st == nil {
		return
	}
	for _, rv := range snap.ReplicatedVolumes.All("") {
		if rv.Primary == m.Node && !rv.Removed {
			m.startMounter(ctx, rv.Volume)
		}
	}
	for _, value := range m.mounters.Range {
		w := value.(*mounter)
		s := &situation{binding: snap.BindingOn(w.name, m.Node)}
		if rv := snap.ReplicatedVolume(w.name); rv != nil && rv.Primary == m.Node {
			c := st.Copies[rv.ID]
			s.rv, s.exported, s.alone, s.capacity = rv, c.Exported, alone(rv, c.VolumeCopy), capacity(snap, rv)
			s.leads = rv.Open && c.Incarnation == rv.Replica && c.State == holdfast.MemberPrimary && !s.alone
		}
		if move := snap.MoveOf(w.name); move != nil && move.From == m.Node && move.Kind != holdfast.MoveFiles {
			s.move = move
		}
		was := w.situation.Swap(s)
		if cancel := w.cancelStep.Load(); cancel != nil && was.move != nil && s.move == nil {
			(*cancel)()
		}
		if was == nil || *was != *s {
			signal(w.wake)
		}
	}
}

// run ends when nothing of the volume is left here, or ctx is done.
func (w *mounter) run(ctx context.Context) {
	var again <-chan time.Time
	for wait := retryEvery; ; again = time.After(wait) {
		select {
		case <-ctx.Done():
			return
		case <-w.wake:
		case <-again:
		}
		s := w.situation.Load()
		err := w.step(ctx, s)
		switch was := w.state.Error; {
		case err == nil && s.rv == nil && s.move == nil:
			_ = os.Remove(w.Volumes.MountPoint(w.name)) // otherwise the next agent does
			w.mounters.Delete(w.name)
			signal(w.order) // it may be needed again by now
			return
		case err == nil:
			w.state.Error, wait = "", checkEvery
		case errors.Is(err, holdfast.ErrConflict), errors.Is(err, context.Canceled): // a replica has not released it yet, or its move has ended
			wait = retryEvery / 5
		default:
			if w.state.Error, wait = err.Error(), min(2*wait, checkEvery); was != w.state.Error {
				w.Log.Warn("manage a replicated volume", "volume", w.name, "err", err)
				wait = retryEvery
			}
		}
		w.publish()
	}
}

func (w *mounter) publish() {
	if *w.result.Load() != w.state {
		w.result.Store(new(w.state))
		signal(w.report)
	}
}

func (w *mounter) step(ctx context.Context, s *situation) (err error) {
	if w.fs == nil {
		if w.fs, err = mountedAt(w.Volumes.MountPoint(w.name)); err != nil { // by an earlier agent
			return err
		}
	}
	if s.move == nil || s.move.ID != w.state.Move {
		w.forgetMove()
	}
	if w.fs != nil && (s.rv == nil || !s.exported && w.fs.dead()) {
		if err := w.unmount(); err != nil {
			return err
		}
	}
	if w.fs == nil || !s.binding.Replicated {
		if err := w.unlink(ctx, s); err != nil || s.rv == nil {
			return err
		}
	}
	if w.state.id = s.rv.ID; s.move != nil && s.move.Kind == holdfast.MoveSwitchover && s.move.Phase == holdfast.MoveFinishing {
		return w.handOver(s.move)
	}
	if w.fs == nil && !s.leads {
		return nil
	}
	if err := w.mount(ctx, s); err != nil {
		return err
	}
	if why := w.whyUnusable(s); why != "" {
		return errors.Join(errors.New(why), w.call(ctx, "/fail/"+s.rv.ID, why, nil))
	}
	if err = w.limit(s.capacity); s.move != nil && s.move.Kind != holdfast.MoveSwitchover {
		return w.convert(ctx, s.move)
	}
	if s.leads {
		w.fs.writeOut()
	}
	return cmp.Or(w.fs.grow(ctx, s.rv.Replication.Size), err)
}

// limit applies the capacity of the copies, and publishes the usage.
func (w *mounter) limit(capacity int64) error {
	limited, limitErr := w.fs.limit(capacity)
	space, err := diskspace.Of(w.fs.point)
	if err != nil {
		return err
	}
	far := func(a, b int64) bool { return max(a-b, b-a) > space.Size/100 }
	if used := space.Size - space.Free; far(used, w.state.Used) || far(space.Size, w.state.Size) {
		w.state.Used, w.state.Size = used, space.Size
	}
	w.state.Limited, w.state.InodePercent = limited, space.InodePercent
	w.publish()
	return limitErr
}

func (w *mounter) unmount() error {
	w.state.Mounted = false
	w.publish()
	if w.state.Done != holdfast.MoveFinishing {
		w.conversion, w.state.Done = nil, "" // what it has copied may not be on the disk
	}
	err := unmount(w.fs.point)
	if err == nil {
		w.fs = nil
	}
	return err
}

// unlink kills the replicas that still have the former file system. It returns ErrConflict until they have released it.
func (w *mounter) unlink(ctx context.Context, s *situation) error {
	if !w.Volumes.Linked(w.name) {
		return nil
	}
	info, err := w.Volumes.Inspect(w.name)
	for _, replica := range info.Users {
		_ = w.Kill(ctx, replica) // it may have ended, or not started; this is repeated
	}
	if err != nil || len(info.Users) == 0 && s.move != nil && s.move.Kind == holdfast.MoveToLocal { // its result may yet become the volume
		return err
	}
	return w.Volumes.Unlink(w.name)
}

// mount mounts the file system if necessary, and makes it the volume's data if the binding says so.
func (w *mounter) mount(ctx context.Context, s *situation) (err error) {
	if w.fs == nil {
		if err := w.call(ctx, "/export/"+s.rv.ID, nil, nil); err != nil {
			return err
		}
		if w.fs, err = mount(ctx, w.deviceFile(s.rv.ID), w.Volumes.MountPoint(w.name), s.rv.Replication.Size, !s.binding.Replicated); err != nil {
			return err
		}
	}
	switch {
	case s.binding.Replicated && (!w.state.Mounted || !w.Volumes.Linked(w.name)):
		err = w.Volumes.Link(w.name, w.labels(s.rv.App))
	case !s.binding.Replicated && !w.state.Mounted:
		err = w.Volumes.Initialize(w.name)
	}
	if err != nil {
		return err
	}
	w.state.Mounted = true
	w.publish()
	return nil
}

func (w *mounter) labels(app string) map[string]string {
	labels := map[string]string{holdfast.AppLabel: app}
	if a, ok := w.State.Snapshot().Apps.Get(app); ok {
		for key, v := range a.Volumes {
			if v.Name == w.name {
				labels[holdfast.VolumeLabel] = key
				maps.Copy(labels, v.Labels)
			}
		}
	}
	return labels
}

// whyUnusable returns why the primary must give up the mounted file system, or "".
func (w *mounter) whyUnusable(s *situation) string {
	switch {
	case !s.alone || w.HasLease():
		w.cutOff = time.Time{}
	case w.cutOff.IsZero():
		w.cutOff = time.Now()
	case time.Since(w.cutOff) >= checkEvery: // this only limits stale reads
		return "the node has lost its lease and all standbys"
	}
	if w.fs.failed() {
		return "the file system has stopped after an error: see the kernel's log"
	}
	return ""
}

// handOver writes out and unmounts the file system, so that a switchover also keeps what the services did not flush.
func (w *mounter) handOver(move *holdfast.Move) error {
	if w.joinMove(move); w.fs != nil {
		if err := w.Volumes.Unlink(w.name); err != nil {
			return err
		}
		if err := syncFS(w.fs.point); err != nil {
			return err
		}
		if err := w.unmount(); err != nil {
			return err
		}
	}
	w.state.Done = holdfast.MoveFinishing
	return nil
}

// convert does this node's part of the current phase of a conversion.
func (w *mounter) convert(ctx context.Context, move *holdfast.Move) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w.cancelStep.Store(&cancel)
	if w.joinMove(move); w.state.Done == "" {
		if w.conversion, err = w.Volumes.Convert(ctx, w.name); err != nil {
			return fmt.Errorf("copy the files of volume %s: %w", w.name, err)
		}
		w.state.Done = holdfast.MoveCopying
	}
	if w.state.Done == holdfast.MoveCopying && move.Phase == holdfast.MoveFinishing {
		if err := w.conversion.Finish(ctx); err != nil {
			return fmt.Errorf("copy the last changes of volume %s: %w", w.name, err)
		}
		w.state.Done = holdfast.MoveFinishing
	}
	return nil
}

// joinMove makes the errors from now on fail move.
func (w *mounter) joinMove(move *holdfast.Move) {
	if w.state.Move != move.ID {
		w.state.Move, w.state.Error = move.ID, ""
	}
}

// forgetMove cleans up after a move that has ended.
func (w *mounter) forgetMove() {
	if w.conversion != nil {
		_ = w.conversion.Close() // otherwise the next conversion deletes its files
	}
	w.conversion, w.state.Move, w.state.Done = nil, "", ""
}
