package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"filippo.io/age"

	"github.com/holdfast/holdfast/internal/sys/objstore"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Source is a primary. Its methods are safe for concurrent use.
type Source interface {
	// WriteBase writes a consistent data directory to w as a tar stream. It returns the fields of Base that only it knows.
	WriteBase(ctx context.Context, w io.Writer) (Base, error)
}

// LogSource is a Source whose log can be archived.
type LogSource interface {
	// LogFiles returns the complete log files that the server has, by position, and retains later ones.
	LogFiles(ctx context.Context) ([]LogFile, error)
	// Mark completes the current log file, so that it has a Marked time. Unless forced, it does nothing while there has been no
	// commit since the last call.
	Mark(ctx context.Context, forced bool) error
	// WriteLog writes the content of a file to w.
	WriteLog(f LogFile, w io.Writer) error
	// ReleaseLog lets the server delete the log before a position.
	ReleaseLog(ctx context.Context, before uint64) error
}

// Config configures a Schedule.
type Config struct {
	Store      objstore.Store
	Folder     string // of the series
	Recipients []age.Recipient
	Every      time.Duration
	Keep       int
	Engine     holdfast.DatabaseEngine
	Subdir     string // see Base
}

// Schedule keeps one series up to date.
type Schedule struct {
	Config
	source   Source
	requests chan chan<- result
	gap      chan struct{} // capacity 1: log was lost, so a base is needed

	logging  sync.Mutex      // held while log is archived
	archived map[string]bool // by name; nil until listed
	logEnd   uint64
	copying  atomic.Bool // a base is being taken, which ends with the log since its start

	mu                       sync.Mutex
	status                   holdfast.BackupStatus
	baseErr, logErr, overdue error
	report                   func(holdfast.BackupStatus)
}

type result struct {
	base Base
	err  error
}

// NewSchedule returns a schedule that calls report with each new status.
func NewSchedule(cfg Config, source Source, report func(holdfast.BackupStatus)) *Schedule {
	return &Schedule{Config: cfg, source: source, report: report, requests: make(chan chan<- result), gap: make(chan struct{}, 1)}
}

const (
	// logInterval is the longest that a commit waits to be archived. Each file that is completed early is padded to its full
	// size, and the padding is replicated.
	logInterval = time.Minute
	logPoll     = 5 * time.Second
	retryAfter  = time.Minute
)

// Run takes backups and archives log until ctx is done.
func (s *Schedule) Run(ctx context.Context) {
	var loops sync.WaitGroup
	defer loops.Wait()
	_, logged := s.source.(LogSource)
	if logged {
		loops.Go(func() { s.runLog(ctx) })
	}
	loops.Go(func() { s.watch(ctx, logged) })
	var requester chan<- result
	for forced := false; ; {
		begun := time.Now()
		base, err := s.step(ctx, forced)
		if requester != nil {
			requester <- result{base, cmp.Or(err, ctx.Err())}
		}
		wait := time.Until(base.Finished.Add(s.Every))
		if requester, forced = nil, forced && base.Finished.Before(begun); err != nil {
			wait = retryAfter
		}
		s.update(ctx, func() { s.baseErr = err })
		select {
		case <-ctx.Done():
			return
		case requester = <-s.requests:
			forced = true
		case <-s.gap:
			forced = true
		case <-time.After(wait):
		}
	}
}

// Take has Run take a backup now, and archive the log up to its end. It returns the backup.
func (s *Schedule) Take(ctx context.Context) (Base, error) {
	done := make(chan result, 1)
	select {
	case s.requests <- done:
	case <-ctx.Done():
		return Base{}, ctx.Err()
	}
	select {
	case r := <-done:
		return r.base, r.err
	case <-ctx.Done():
		return Base{}, ctx.Err()
	}
}

// Flush archives the log up to now, if the source has one.
func (s *Schedule) Flush(ctx context.Context) error { return s.archive(ctx, markAlways) }

// watch reports backups that hang, as on an unresponsive file server, instead of failing.
func (s *Schedule) watch(ctx context.Context, logged bool) {
	for begun := time.Now(); pause.For(ctx, time.Minute) == nil; {
		age := func(t time.Time) time.Duration { return min(time.Since(t), time.Since(begun)) }
		s.update(ctx, func() {
			switch s.overdue = nil; {
			case logged && age(s.status.Archived) > 10*logInterval:
				s.overdue = errors.New("the log has not been archived for ten minutes")
			case age(s.status.Last) > s.Every+max(s.Every, time.Hour):
				s.overdue = errors.New("a backup is overdue")
			}
		})
	}
}

// update changes the status and reports it, unless ctx is done.
func (s *Schedule) update(ctx context.Context, change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() != nil {
		return
	}
	change()
	s.status.Error = ""
	if err := cmp.Or(s.baseErr, s.logErr, s.overdue); err != nil {
		s.status.Error = err.Error()
	}
	s.report(s.status)
}

func (s *Schedule) list(ctx context.Context) (Series, error) {
	all, err := List(ctx, s.Store, s.Folder)
	if len(all) == 0 {
		return Series{Folder: s.Folder}, err
	}
	return all[0], err
}

// step takes a backup if one is due, and returns the newest.
func (s *Schedule) step(ctx context.Context, forced bool) (newest Base, _ error) {
	// This makes the server retain its log, and shows whether the log of a new primary continues the series.
	if err := s.archive(ctx, markChanges); err != nil {
		return newest, err
	}
	series, err := s.list(ctx)
	if err != nil {
		return newest, err
	}
	if n := len(series.Bases); n > 0 {
		newest = series.Bases[n-1]
		s.update(ctx, func() { s.status.Last = newest.Finished })
		age := time.Since(newest.Finished) // negative after a clock was wrong, which must not suspend backups
		if _, complete := series.logAfter(newest); complete && !forced && -time.Minute < age && age < s.Every {
			return newest, s.prune(ctx, series)
		}
	}
	if newest, err = s.take(ctx); err != nil {
		return newest, fmt.Errorf("take a backup: %w", err)
	}
	s.update(ctx, func() { s.status.Last = newest.Finished })
	series.Bases = append(series.Bases, newest)
	return newest, errors.Join(s.Flush(ctx), s.prune(ctx, series))
}

func (s *Schedule) take(ctx context.Context) (base Base, _ error) {
	s.copying.Store(true)
	defer s.copying.Store(false)
	id, stored := time.Now().UTC().Format(idLayout), &counter{}
	err := s.Store.Put(ctx, baseObject(s.Folder, id, dataSuffix), func(w io.Writer) error {
		return objstore.Seal(io.MultiWriter(w, stored), s.Recipients, func(w io.Writer) (err error) {
			base, err = s.source.WriteBase(ctx, w)
			return err
		})
	})
	if err != nil {
		return Base{}, err
	}
	base.ID, base.Engine, base.Subdir, base.Bytes = id, s.Engine, s.Subdir, stored.n
	return base, s.Store.Put(ctx, baseObject(s.Folder, id, baseSuffix), func(w io.Writer) error { return json.NewEncoder(w).Encode(base) })
}

type counter struct{ n int64 }

func (c *counter) Write(p []byte) (int, error) {
	c.n += int64(len(p))
	return len(p), nil
}

// prune deletes all but the last Keep backups of series, the log that only those needed, and the remains of failed ones.
func (s *Schedule) prune(ctx context.Context, series Series) error {
	kept := series.Bases[max(len(series.Bases)-s.Keep, 0):]
	needed := slices.MinFunc(kept, func(a, b Base) int { return cmp.Compare(a.Start, b.Start) }).Start
	objects, err := s.Store.List(ctx, s.Folder)
	for _, o := range objects { // a base's description sorts before its data, and both before the log
		f, isLog := parseLogObject(o.Name)
		expired := isLog && f.End != 0 && f.End <= needed
		if strings.HasPrefix(o.Name, baseObject(s.Folder, "", "")) {
			expired = !slices.ContainsFunc(kept, func(b Base) bool { return strings.HasPrefix(o.Name, baseObject(s.Folder, b.ID, ".")) })
		}
		if expired && err == nil {
			err = s.Store.Delete(ctx, o.Name)
		}
	}
	if err != nil {
		return fmt.Errorf("delete old backups: %w", err)
	}
	return nil
}

func (s *Schedule) runLog(ctx context.Context) {
	for marked := time.Now(); ; {
		mark := markNever
		if time.Since(marked) >= logInterval-logPoll {
			mark, marked = markChanges, time.Now()
		}
		err := s.archive(ctx, mark)
		s.update(ctx, func() { s.logErr = err })
		if pause.For(ctx, logPoll) != nil {
			return
		}
	}
}

// marking says whether archive completes the current log file first.
type marking int

const (
	markNever marking = iota
	markChanges
	markAlways
)

// archive stores the log files that the series lacks. It does nothing unless the source is a LogSource.
func (s *Schedule) archive(ctx context.Context, mark marking) error {
	source, ok := s.source.(LogSource)
	if !ok {
		return nil
	}
	s.logging.Lock()
	defer s.logging.Unlock()
	begun := time.Now()
	var marked error // a primary without a standby cannot mark, but can archive the rest
	if mark != markNever {
		marked = source.Mark(ctx, mark == markAlways)
	}
	files, err := source.LogFiles(ctx)
	if err == nil {
		err = s.store(ctx, source, files)
	}
	if err == nil && !s.copying.Load() {
		err = source.ReleaseLog(ctx, s.logEnd)
	}
	if err = cmp.Or(err, marked); err != nil {
		s.archived = nil // an upload may have succeeded without a response
		return fmt.Errorf("archive the log: %w", err)
	}
	s.update(ctx, func() {
		if s.logErr = nil; mark != markNever {
			s.status.Archived = begun.UTC().Truncate(time.Second)
		}
	})
	return nil
}

func (s *Schedule) store(ctx context.Context, source LogSource, files []LogFile) error {
	if s.archived == nil {
		series, err := s.list(ctx)
		if err != nil {
			return err
		}
		s.archived, s.logEnd = map[string]bool{}, 0
		for _, f := range series.Log {
			s.archived[f.Name], s.logEnd = true, max(s.logEnd, f.End)
		}
	}
	offered := map[string]bool{}
	for _, f := range files {
		if offered[f.Name] = true; s.archived[f.Name] {
			continue
		}
		err := s.Store.Put(ctx, logObject(s.Folder, f), func(w io.Writer) error {
			return objstore.Seal(w, s.Recipients, func(w io.Writer) error { return source.WriteLog(f, w) })
		})
		if err != nil {
			return err
		}
		if s.logEnd != 0 && f.Start > s.logEnd {
			select {
			case s.gap <- struct{}{}:
			default:
			}
		}
		s.logEnd = max(s.logEnd, f.End)
	}
	s.archived = offered // the server never gets a deleted file back
	return nil
}
