package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	// Passes run until one takes less than shortPass or is not much shorter than the one before. While the move then waits, a pass
	// follows a rest of restFactor times its duration, and at least restAtLeast.
	shortPass   = time.Second
	restFactor  = 10
	restAtLeast = 5 * time.Second

	moveAttempts = 3
	releaseLimit = 30 * time.Second // for a stopped replica to release its volume
	maxInventory = 1 << 30
)

// followMoves receives the volumes that move to this node, and forgets the state of moves that have ended.
func (k *Manager) followMoves(ctx context.Context) error {
	var receiving sync.WaitGroup
	defer receiving.Wait()
	running := map[string]context.CancelFunc{} // by move ID
	for snap := k.State.Snapshot(); ; {
		active := map[string]bool{}
		for _, m := range snap.Moves.All("") {
			if active[m.ID] = m.Active(); m.Active() && m.Kind == holdfast.MoveFiles && m.To == k.Node && running[m.ID] == nil {
				ctx, cancel := context.WithCancel(ctx)
				running[m.ID] = cancel
				receiving.Go(func() { k.receive(ctx, *m) })
			}
		}
		for id, cancel := range running {
			if !active[id] {
				cancel()
				delete(running, id)
			}
		}
		k.senders.Range(func(key, _ any) bool {
			if !active[key.(senderKey).move] {
				k.senders.Delete(key)
			}
			return true
		})
		var err error
		if snap, err = k.State.Wait(ctx, snap.Revision); err != nil {
			return err
		}
	}
}

// receiver is the receiving side of one move.
type receiver struct {
	*Manager
	move     holdfast.Move
	received atomic.Int64
}

// receive runs this node's part of m, and reports the outcome.
func (k *Manager) receive(ctx context.Context, m holdfast.Move) {
	for _, name := range m.Volumes { // an earlier move of the volume may still be cleaning up
		defer k.lockIncoming(name)()
	}
	r := &receiver{Manager: k, move: m}
	r.received.Store(m.Report.Bytes)
	progress, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		for pause.For(progress, pollInterval) == nil {
			r.report(progress, func(*holdfast.MoveReport) {})
		}
	}()
	err := r.attempt(ctx)
	for n := 1; err != nil && n < moveAttempts && pause.For(ctx, time.Second) == nil; n++ {
		k.Log.Warn("receive a volume", "move", m.ID, "err", err)
		err = r.attempt(ctx)
	}
	if err != nil {
		r.report(ctx, func(report *holdfast.MoveReport) { report.Error = err.Error() })
	}
}

func (k *Manager) lockIncoming(name string) (unlock func()) {
	lock, _ := k.incoming.LoadOrStore(name, new(sync.Mutex))
	lock.(*sync.Mutex).Lock()
	return lock.(*sync.Mutex).Unlock
}

// report changes the move's report, and tries until that is stored or ctx is done.
func (r *receiver) report(ctx context.Context, change func(*holdfast.MoveReport)) {
	for ctx.Err() == nil {
		err := r.State.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
			if m := snap.MoveOf(r.move.Volumes[0]); m != nil && m.ID == r.move.ID {
				next := *m
				next.Report.Bytes = r.received.Load()
				change(&next.Report)
				if was := m.Report; next.Report.Bytes != was.Bytes || next.Report.Copied != was.Copied || next.Report.Error != was.Error || len(next.Report.Snapshots) != len(was.Snapshots) {
					tx.Put(&next)
				}
			}
			return nil
		})
		if err == nil || pause.For(ctx, 200*time.Millisecond) != nil {
			return
		}
	}
}

func (r *receiver) attempt(ctx context.Context) error {
	if len(r.move.Report.Snapshots) > 0 { // before this agent started
		return nil
	}
	incoming, err := r.open(ctx)
	if err != nil {
		return err
	}
	live, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		defer stop()
		r.awaitMove(live, r.move.Volumes[0], func(m *holdfast.Move) bool { return m != nil && m.Exclusive() })
	}()
	if interrupted, err := r.precopy(live, incoming); live.Err() == nil {
		return err
	} else if interrupted { // a pass was cut short, so the inventory is not exact
		if incoming, err = r.open(ctx); err != nil {
			return err
		}
	}
	r.awaitMove(ctx, r.move.Volumes[0], func(m *holdfast.Move) bool { return m != nil && m.Phase == holdfast.MoveFinishing })
	return r.finish(ctx, incoming)
}

func (r *receiver) open(ctx context.Context) (_ map[string]*volume.Incoming, err error) {
	incoming := map[string]*volume.Incoming{}
	for _, name := range r.move.Volumes {
		if incoming[name], err = r.Volumes.Incoming(ctx, name); err != nil {
			return nil, err
		}
	}
	return incoming, nil
}

// precopy fetches the images, and then runs passes until one fails or ctx is done. interrupted is set if a pass did not complete.
func (r *receiver) precopy(ctx context.Context, incoming map[string]*volume.Incoming) (interrupted bool, err error) {
	if err := r.fetchImages(ctx); err != nil {
		return false, err
	}
	for last := time.Duration(0); ; {
		begun := time.Now()
		for name, in := range incoming {
			err := r.pass(ctx, name, "precopy", in, func(_ http.Header, body io.Reader) error { return in.Precopy(ctx, body) })
			if err != nil {
				return true, err
			}
		}
		took := time.Since(begun)
		if took < shortPass || last > 0 && took > last*2/3 {
			r.report(ctx, func(report *holdfast.MoveReport) { report.Copied = true })
			if err := pause.For(ctx, max(restFactor*took, restAtLeast)); err != nil {
				return false, err
			}
		}
		last = took
	}
}

// fetchImages gets the images of the replicas that will move here, so that the downtime does not include a pull.
func (r *receiver) fetchImages(ctx context.Context) error {
	snap := r.State.Snapshot()
	for _, replica := range snap.Replicas.All("") {
		rel, ok := snap.ReleaseOfReplica(replica)
		moves := slices.ContainsFunc(plan.VolumesOf(snap, replica), func(name string) bool { return slices.Contains(r.move.Volumes, name) })
		if !ok || !moves || replica.Desired != holdfast.Run {
			continue
		}
		if err := r.FetchImage(ctx, rel.Spec.Image); err != nil {
			return fmt.Errorf("get the image of service %s: %w", rel.Service, err)
		}
	}
	return nil
}

// finish runs the last pass of each volume and reports the snapshots.
func (r *receiver) finish(ctx context.Context, incoming map[string]*volume.Incoming) error {
	snapshots := map[string]string{}
	for name, in := range incoming {
		err := r.pass(ctx, name, "finish", in, func(header http.Header, body io.Reader) error {
			snap := volume.Snapshot{From: r.move.From, Reason: "moved here", VolumeID: r.State.Snapshot().BindingOn(name, r.move.From).ID}
			err := json.Unmarshal([]byte(header.Get(labelsHeader)), &snap.Labels)
			if err == nil {
				snap, err = in.Finish(ctx, snap, body)
			}
			snapshots[name] = snap.ID
			return err
		})
		if err != nil {
			return err
		}
	}
	r.report(ctx, func(report *holdfast.MoveReport) { report.Snapshots = snapshots })
	return nil
}

const labelsHeader = "Holdfast-Labels"

// pass requests one pass from the volume's node, and gives the response to read.
func (r *receiver) pass(ctx context.Context, name, kind string, in *volume.Incoming, read func(http.Header, io.Reader) error) error {
	have, err := json.Marshal(in.Inventory())
	if err != nil {
		return err
	}
	from := fmt.Sprintf("https://%s%s/%s/%s?revision=%d", r.move.From, Path, url.PathEscape(name), kind, r.State.Snapshot().Revision)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, from, bytes.NewReader(have))
	if err != nil {
		return err
	}
	resp, err := r.Nodes.RoundTrip(req) // it ends with the move if the node dies
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 1000))
		return holdfast.Errorf(holdfast.ErrUnavailable, "node %s: %s", r.State.Snapshot().NodeName(r.move.From), bytes.TrimSpace(text))
	}
	return read(resp.Header, progress{resp.Body, func(n int) { r.received.Add(int64(n)) }})
}

// awaitMove returns once is holds for the active move of a volume, which may be nil, or ctx is done.
func (k *Manager) awaitMove(ctx context.Context, name string, is func(*holdfast.Move) bool) {
	for snap, err := k.State.Snapshot(), error(nil); err == nil && !is(snap.MoveOf(name)); {
		snap, err = k.State.Wait(ctx, snap.Revision)
	}
}

type senderKey struct{ move, volume string }

// sendPass serves one pass to the node that a volume moves to. last selects the last one.
func (k *Manager) sendPass(w http.ResponseWriter, r *http.Request, node string, last bool) {
	ctx, cancel := context.WithTimeout(r.Context(), releaseLimit)
	defer cancel()
	if revision, _ := strconv.ParseInt(r.URL.Query().Get("revision"), 10, 64); revision > k.State.Snapshot().Revision {
		_, _ = k.State.Wait(ctx, revision-1) // the check below fails if this does
	}
	name := r.PathValue("volume")
	m := k.State.Snapshot().MoveOf(name)
	if m == nil || m.Kind != holdfast.MoveFiles || m.From != k.Node || m.To != node || last && m.Phase != holdfast.MoveFinishing {
		http.Error(w, "the volume is not moving to the requesting node", http.StatusForbidden)
		return
	}
	var have volume.Inventory
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxInventory)).Decode(&have); err != nil {
		http.Error(w, "read the inventory: "+err.Error(), http.StatusBadRequest)
		return
	}
	info, _ := k.Volumes.Inspect(name) // the pass returns the error
	labels, _ := json.Marshal(info.Labels)
	w.Header().Set(labelsHeader, string(labels))
	known, _ := k.senders.LoadOrStore(senderKey{m.ID, name}, k.Volumes.Sender(name))
	send, out := known.(*volume.Sender).Precopy, &countingWriter{w: w}
	if last {
		send = known.(*volume.Sender).Finish
	}
	moving, stop := k.whileMoving(r.Context(), w, name, m.ID)
	defer stop()
	err := send(moving, have, out)
	for errors.Is(err, holdfast.ErrConflict) && pause.For(ctx, 10*time.Millisecond) == nil {
		err = send(moving, have, out)
	}
	switch {
	case err == nil:
	case out.n == 0:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	default:
		k.Log.Warn("send a volume", "peer", node, "volume", name, "err", err)
		panic(http.ErrAbortHandler) // so that the truncated response does not look complete
	}
}

// whileMoving returns a context that is done once the move has ended, and then interrupts writes to w. Otherwise a receiver that hangs
// would keep the volume locked. Call stop before the handler returns.
func (k *Manager) whileMoving(ctx context.Context, w http.ResponseWriter, name, id string) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		defer cancel()
		if k.awaitMove(ctx, name, func(m *holdfast.Move) bool { return m == nil || m.ID != id }); ctx.Err() == nil {
			_ = http.NewResponseController(w).SetWriteDeadline(time.Now()) // it fails only if the connection is closed
		}
	})
	return ctx, func() { cancel(); watching.Wait() }
}

type countingWriter struct {
	w io.Writer
	n int
}

func (c *countingWriter) Write(p []byte) (int, error) {
	c.n += len(p)
	return c.w.Write(p)
}

// settleMoves turns the snapshots of completed moves into volumes, without waiting for a replica. It deletes what other moves left.
func (k *Manager) settleMoves(ctx context.Context, _ *store.Snapshot) {
	all, err := k.Volumes.Moved()
	state := k.State.Snapshot() // after the listing, so that it has the move of each snapshot
	incoming := func(name string) bool { m := state.MoveOf(name); return m != nil && m.To == k.Node }
	for _, s := range all {
		switch h := state.BindingOn(s.Volume, k.Node); {
		case h.Node == k.Node && h.Snapshot == s.ID:
			err = errors.Join(err, k.Volumes.Recover(ctx, holdfast.Volume{Name: s.Volume}, s.ID))
		case !incoming(s.Volume):
			err = errors.Join(err, k.Volumes.RemoveSnapshot(s.Volume, s.ID))
		}
	}
	err = errors.Join(err, k.Volumes.DiscardIncoming(func(name string) bool { state = k.State.Snapshot(); return incoming(name) }))
	if err != nil && !errors.Is(err, holdfast.ErrNotFound) {
		k.Log.Warn("clean up after a volume move", "err", err)
	}
}
