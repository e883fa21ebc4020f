package server

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

type logsInput struct {
	AppPath
	Service []string  `query:"service,explode" doc:"Only these services; default all"`
	Replica []string  `query:"replica,explode" doc:"Only these replicas; following stops when they have exited"`
	Since   time.Time `query:"since" doc:"Only lines written at or after this time"`
	Until   time.Time `query:"until" doc:"Only lines written before this time; cannot be combined with follow"`
	Tail    int       `query:"tail" default:"-1" doc:"Maximum number of newest lines per slot; negative means all"`
	Follow  bool      `query:"follow" doc:"Keep streaming new lines, including those of new replicas"`
}

// appLogs emits the existing lines merged by time. When following, it then emits new lines as they arrive.
func (s *Server) appLogs(ctx context.Context, in *logsInput, emit func(api.LogLine) error) error {
	snap := s.cfg.State.Snapshot()
	if err := checkLogNames(snap, callerIn(ctx), in); err != nil {
		return err
	}
	f := &logFollower{server: s, in: in, marks: map[string]logMark{}}
	if err := f.history(ctx, snap, emit); err != nil || !in.Follow {
		return err
	}
	return f.follow(ctx, snap, emit)
}

func checkLogNames(snap *store.Snapshot, c caller, in *logsInput) error {
	if _, err := viewApp(snap, in.App); err != nil {
		return err
	}
	for _, name := range in.Service {
		if _, err := viewOneService(snap, in.App, name); err != nil {
			return err
		}
	}
	for _, id := range in.Replica {
		r, err := viewOneReplica(snap, id)
		if c.scoped() && (err != nil || r.App != in.App) {
			return holdfast.Errorf(holdfast.ErrNotFound, "app %s has no replica %q", in.App, id) // no hint, which could reveal other apps' replicas
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// logFollower tracks the read position in each replica's log, so that following resumes exactly there.
type logFollower struct {
	server *Server
	in     *logsInput
	marks  map[string]logMark // by replica

	// Used only while following.
	lines chan api.LogLine
	ended chan string // replicas whose log has ended
	fail  chan error
}

// logMark is a read position: the time of the last line read, and the number of lines read with that time.
type logMark struct {
	at time.Time
	n  int
}

func (m logMark) next(at time.Time) logMark {
	if at.Equal(m.at) {
		return logMark{at, m.n + 1}
	}
	return logMark{at, 1}
}

// wanted returns the requested replicas.
func (f *logFollower) wanted(snap *store.Snapshot) []api.ReplicaView {
	return slices.DeleteFunc(viewReplicas(snap, f.in.App, "", true), func(r api.ReplicaView) bool {
		byService := len(f.in.Service) > 0 && !slices.Contains(f.in.Service, r.Service)
		byID := len(f.in.Replica) > 0 && !slices.Contains(f.in.Replica, r.ID)
		return byService || byID
	})
}

func (f *logFollower) history(ctx context.Context, snap *store.Snapshot, emit func(api.LogLine) error) error {
	var sources []iter.Seq2[api.LogLine, error]
	for _, slot := range bySlot(f.wanted(snap)) {
		var each []iter.Seq2[api.LogLine, error]
		for _, r := range slot {
			f.marks[r.ID] = logMark{at: f.in.Since}
			each = append(each, f.trackMark(linesOf(f.server.cfg.Engine.Logs(ctx, r.ID, f.in.Since, -1, false), r)))
		}
		all := mergeLogs(each)
		if !f.in.Until.IsZero() {
			all = before(f.in.Until, all)
		}
		if f.in.Tail >= 0 {
			all = tailOf(all, f.in.Tail)
		}
		sources = append(sources, all)
	}
	for line, err := range mergeLogs(sources) {
		if err == nil {
			err = emit(line)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// bySlot groups replicas that are sorted by service and slot. One slot corresponds to one container in Docker.
func bySlot(replicas []api.ReplicaView) (slots [][]api.ReplicaView) {
	for i, r := range replicas {
		if i == 0 || r.Service != replicas[i-1].Service || r.Slot != replicas[i-1].Slot {
			slots = append(slots, nil)
		}
		slots[len(slots)-1] = append(slots[len(slots)-1], r)
	}
	return slots
}

// before yields the lines up to a time.
func before(end time.Time, lines iter.Seq2[api.LogLine, error]) iter.Seq2[api.LogLine, error] {
	return func(yield func(api.LogLine, error) bool) {
		for line, err := range lines {
			if err == nil && !line.Time.Before(end) || !yield(line, err) {
				return
			}
		}
	}
}

// trackMark advances a replica's mark as its lines are read.
func (f *logFollower) trackMark(lines iter.Seq2[api.LogLine, error]) iter.Seq2[api.LogLine, error] {
	return func(yield func(api.LogLine, error) bool) {
		for line, err := range lines {
			if err == nil {
				f.marks[line.Replica] = f.marks[line.Replica].next(line.Time)
			}
			if !yield(line, err) {
				return
			}
		}
	}
}

// tailOf yields the last n lines. It reads the whole log because the mark must count all lines that share a timestamp.
func tailOf(lines iter.Seq2[api.LogLine, error], n int) iter.Seq2[api.LogLine, error] {
	return func(yield func(api.LogLine, error) bool) {
		var last []api.LogLine
		for line, err := range lines {
			if err != nil {
				yield(line, err)
				return
			}
			last = append(last, line)
			if len(last)/2-32 >= n { // n may be too large to double
				last = slices.Clone(last[len(last)-n:])
			}
		}
		for _, line := range last[max(0, len(last)-n):] {
			if !yield(line, nil) {
				return
			}
		}
	}
}

// linesOf yields a replica's log lines, labeled with the replica. A missing log yields nothing.
func linesOf(entries iter.Seq2[logs.Entry, error], r api.ReplicaView) iter.Seq2[api.LogLine, error] {
	return func(yield func(api.LogLine, error) bool) {
		for e, err := range entries {
			if errors.Is(err, holdfast.ErrNotFound) {
				return
			}
			line := api.LogLine{
				Time: e.Time, App: r.App, Service: r.Service, Slot: r.Slot, Replica: r.ID,
				Stream: e.Stream, Partial: e.Partial, Text: e.Text,
			}
			if !yield(line, err) || err != nil {
				return
			}
		}
	}
}

// follow starts one reader per replica, including new ones, and emits their lines. If the request named replicas, it
// returns when the last one has exited.
func (f *logFollower) follow(ctx context.Context, snap *store.Snapshot, emit func(api.LogLine) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	f.lines, f.ended, f.fail = make(chan api.LogLine, 256), make(chan string), make(chan error, 1)
	snaps := make(chan *store.Snapshot)
	go f.watch(ctx, snap.Revision, snaps)
	started, running := map[string]bool{}, 0
	for seen := int64(-1); ; {
		if snap.Revision > seen {
			seen = snap.Revision
			running += f.startReaders(ctx, snap, started)
		}
		if running == 0 && len(f.in.Replica) > 0 {
			return emitAll(appendPending(nil, f.lines), emit)
		}
		var err error
		select {
		case <-ctx.Done():
			err = ctx.Err()
		case err = <-f.fail:
		case snap = <-snaps:
		case <-f.ended:
			running--
		case line := <-f.lines:
			err = emitAll(appendPending([]api.LogLine{line}, f.lines), emit)
		}
		if err != nil {
			return err
		}
	}
}

// startReaders starts a reader for each replica that has none yet and returns how many it started.
func (f *logFollower) startReaders(ctx context.Context, snap *store.Snapshot, started map[string]bool) int {
	n := 0
	for _, r := range f.wanted(snap) {
		if !started[r.ID] {
			started[r.ID] = true
			n++
			go f.read(ctx, r, f.marks[r.ID])
		}
	}
	return n
}

func emitAll(lines []api.LogLine, emit func(api.LogLine) error) error {
	for _, l := range lines {
		if err := emit(l); err != nil {
			return err
		}
	}
	return nil
}

// appendPending appends the pending batches to batch and sorts by time, because several replicas may have written at
// once.
func appendPending(batch []api.LogLine, lines <-chan api.LogLine) []api.LogLine {
	for len(batch) < cap(lines) {
		select {
		case l := <-lines:
			batch = append(batch, l)
			continue
		default:
		}
		break
	}
	slices.SortStableFunc(batch, func(a, b api.LogLine) int { return a.Time.Compare(b.Time) })
	return batch
}

// watch sends each new snapshot until ctx ends.
func (f *logFollower) watch(ctx context.Context, after int64, snaps chan<- *store.Snapshot) {
	for {
		snap, err := f.server.cfg.State.Wait(ctx, after)
		if err != nil {
			f.failed(err)
			return
		}
		after = snap.Revision
		select {
		case snaps <- snap:
		case <-ctx.Done():
			return
		}
	}
}

// read sends a replica's lines from its mark on. Since is inclusive, so it skips the lines that the mark has counted.
func (f *logFollower) read(ctx context.Context, r api.ReplicaView, mark logMark) {
	for line, err := range linesOf(f.server.cfg.Engine.Logs(ctx, r.ID, mark.at, -1, true), r) {
		if err != nil {
			f.failed(err)
			return
		}
		if mark.n > 0 && line.Time.Equal(mark.at) {
			mark.n--
			continue
		}
		select {
		case f.lines <- line:
		case <-ctx.Done():
			return
		}
	}
	select {
	case f.ended <- r.ID:
	case <-ctx.Done():
	}
}

// failed makes follow return err. The first error wins.
func (f *logFollower) failed(err error) {
	select {
	case f.fail <- err:
	default:
	}
}
