// Package backup takes a database's scheduled backups, archives its log, and restores both into a volume.
//
// The objects of a database are in the folder APP.SERVICE/SERIES of its destination:
//
//	base-TIME.tar.zst.age               a data directory
//	base-TIME.json                      its Base; written last
//	log/START-END-MARKED-NAME.zst.age   a LogFile
//
// A series is one continuous history, named after holdfast.Database.ID. A new or restored database starts its own, so it never
// overwrites or expires the backups that it may have to be restored from. The objects are the only state, so any primary can
// continue a series.
package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/sys/objstore"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Base describes a copy of the whole database.
type Base struct {
	ID       string                  `json:"id"` // unique within its destination
	Engine   holdfast.DatabaseEngine `json:"engine"`
	Version  string                  `json:"version"`
	Subdir   string                  `json:"subdir,omitempty"` // the data directory within the volume
	Finished time.Time               `json:"finished"`         // the time of the data
	// The copy was made on Timeline, between the log positions Start and End. They are 0 if the engine's log is not archived.
	Timeline uint64 `json:"timeline,omitempty"`
	Start    uint64 `json:"start,omitempty"`
	End      uint64 `json:"end,omitempty"`
	Bytes    int64  `json:"bytes"` // as stored
}

// LogFile is a complete file of the transaction log.
type LogFile struct {
	Name string `json:"name"` // starts with its timeline, as eight hexadecimal digits
	// Start and End are the log positions that it covers. They are 0 for a timeline's history.
	Start uint64 `json:"start"`
	End   uint64 `json:"end"`
	// Marked, unless it is zero, is a time in milliseconds such that the log up to End has all earlier commits, and a later one.
	// Recovery to a time needs that later commit in order to stop.
	Marked time.Time `json:"marked,omitzero"`
}

func (f LogFile) timeline() uint64 {
	n, _ := strconv.ParseUint(f.Name[:min(len(f.Name), 8)], 16, 32)
	return n
}

const (
	baseSuffix, dataSuffix, logSuffix = ".json", ".tar.zst.age", ".zst.age"
	idLayout                          = "20060102T150405.000Z"
)

func baseObject(folder, id, suffix string) string { return folder + "/base-" + id + suffix }

func logObject(folder string, f LogFile) string {
	return fmt.Sprintf("%s/log/%016X-%016X-%d-%s%s", folder, f.Start, f.End, max(f.Marked.UnixMilli(), 0), f.Name, logSuffix)
}

func parseLogObject(name string) (f LogFile, ok bool) {
	var marked int64
	rest, ok := strings.CutSuffix(path.Base(name), logSuffix)
	_, err := fmt.Sscanf(rest, "%X-%X-%d-%s", &f.Start, &f.End, &marked, &f.Name)
	if marked > 0 {
		f.Marked = time.UnixMilli(marked).UTC()
	}
	return f, ok && err == nil && f.Start <= f.End
}

// Series is the content of one folder.
type Series struct {
	Folder string    `json:"folder"`
	Bases  []Base    `json:"bases"` // oldest first
	Log    []LogFile `json:"log"`   // by position
}

// List returns the series below dir.
func List(ctx context.Context, store objstore.Store, dir string) ([]Series, error) {
	objects, err := store.List(ctx, dir)
	if err != nil {
		return nil, err
	}
	var all []Series
	in := func(folder string) *Series {
		i := slices.IndexFunc(all, func(s Series) bool { return s.Folder == folder })
		if i < 0 {
			i, all = len(all), append(all, Series{Folder: folder})
		}
		return &all[i]
	}
	for _, o := range objects {
		folder, name := path.Dir(o.Name), path.Base(o.Name)
		if f, ok := parseLogObject(name); ok && path.Base(folder) == "log" {
			s := in(path.Dir(folder))
			s.Log = append(s.Log, f)
		} else if strings.HasPrefix(name, "base-") && strings.HasSuffix(name, baseSuffix) {
			base, err := readBase(ctx, store, o.Name)
			if err != nil {
				return nil, err
			}
			s := in(folder)
			s.Bases = append(s.Bases, base)
		}
	}
	for i, s := range all {
		slices.SortFunc(s.Bases, func(a, b Base) int { return a.Finished.Compare(b.Finished) })
		slices.SortFunc(s.Log, func(a, b LogFile) int {
			return cmp.Or(cmp.Compare(a.Start, b.Start), cmp.Compare(a.Name, b.Name), b.Marked.Compare(a.Marked))
		})
		all[i].Log = slices.CompactFunc(s.Log, func(a, b LogFile) bool { return a.Name == b.Name }) // two primaries may store a file
	}
	return all, nil
}

func readBase(ctx context.Context, store objstore.Store, name string) (base Base, _ error) {
	r, err := store.Get(ctx, name)
	if err != nil {
		return base, err
	}
	defer r.Close()
	if err := json.NewDecoder(io.LimitReader(r, 64<<10)).Decode(&base); err != nil {
		return base, fmt.Errorf("read %s: %w", name, err)
	}
	if _, err := time.Parse(idLayout, base.ID); err != nil {
		return base, fmt.Errorf("%s describes no backup", name)
	}
	return base, nil
}

// logAfter returns the log that continues base without a gap, and whether the database's present history is among it.
func (s Series) logAfter(base Base) (files []LogFile, complete bool) {
	abandoned := uint64(math.MaxUint64) // the first timeline that a forced failover began before the end of base
	for _, f := range s.Log {
		if f.End != 0 && f.End <= base.End && f.timeline() > base.Timeline {
			abandoned = min(abandoned, f.timeline())
		}
	}
	reached := base.Start
	for _, f := range s.Log {
		switch {
		case base.Start == 0 || f.End <= base.Start || f.timeline() < base.Timeline || f.timeline() >= abandoned:
		case f.Start > reached:
			return files, false
		default:
			files, reached = append(files, f), max(reached, f.End)
		}
	}
	return files, abandoned == math.MaxUint64
}

// Until returns the latest time that base can be restored to.
func (s Series) Until(base Base) time.Time {
	until := base.Finished
	files, _ := s.logAfter(base)
	for _, f := range files {
		if f.Marked.After(until) {
			until = f.Marked
		}
	}
	return until
}

// Plan is what a restore reads.
type Plan struct {
	Folder   string
	Base     Base
	Log      []LogFile
	Timeline uint64    // to follow; 0 without Log
	Target   time.Time // the last commit to replay; zero for all of Log
	State    time.Time // of the restored database
}

// Objects returns the names of the objects that Restore needs, in its order.
func (p Plan) Objects() []string {
	names := []string{baseObject(p.Folder, p.Base.ID, dataSuffix)}
	for _, f := range p.Log {
		names = append(names, logObject(p.Folder, f))
	}
	return names
}

// Choose plans a restore to the time at, or as far as possible if that is zero. It starts from the backup id, or if that is ""
// from the newest one that is early enough. It returns ErrNotFound or ErrInvalid with advice for the user.
func Choose(all []Series, id string, at time.Time) (Plan, error) {
	var p Plan
	var series Series
	candidates := map[string]bool{}
	for _, s := range all {
		for _, b := range s.Bases {
			if id != "" && b.ID != id || !at.IsZero() && b.Finished.After(at) {
				continue
			}
			if candidates[s.Folder] = true; b.Finished.After(p.Base.Finished) {
				series, p = s, Plan{Folder: s.Folder, Base: b, State: b.Finished}
			}
		}
	}
	switch {
	case len(candidates) == 0 && !at.IsZero():
		return p, holdfast.Errorf(holdfast.ErrNotFound, "no such backup had finished by %s: see holdfast db backups", at.Format(time.RFC3339))
	case len(candidates) == 0:
		return p, holdfast.Errorf(holdfast.ErrNotFound, "there is no such backup: see holdfast db backups")
	case len(candidates) > 1 && at.IsZero(): // the newest is probably that of an empty database, deployed in order to restore
		return p, holdfast.Errorf(holdfast.ErrInvalid, "the destination has backups of %d generations of this database: choose with --backup or --time; see holdfast db backups", len(candidates))
	case p.Base.Start == 0:
		return p, nil
	}
	if p.State = series.Until(p.Base); at.After(p.State) {
		return p, holdfast.Errorf(holdfast.ErrNotFound, "the log after backup %s ends at %s: choose an earlier time, or use --backup %[1]s without --time",
			p.Base.ID, p.State.In(at.Location()).Format(time.RFC3339))
	}
	p.addLog(series, at)
	return p, nil
}

// addLog selects the log up to at, on the timeline that was current then.
func (p *Plan) addLog(s Series, at time.Time) {
	files, _ := s.logAfter(p.Base)
	for _, f := range files {
		p.Timeline = max(p.Timeline, f.timeline())
	}
	if !at.IsZero() {
		last := slices.IndexFunc(files, func(f LogFile) bool { return !f.Marked.Before(at) })
		if last < 0 { // at is the time of the base itself
			p.State = at
			return
		}
		files, p.Timeline, p.Target, p.State = files[:last+1], files[last].timeline(), at, at
	}
	for _, f := range s.Log {
		if f.End == 0 { // a history
			files = append(files, f)
		}
	}
	p.Log = slices.DeleteFunc(files, func(f LogFile) bool { return f.timeline() > p.Timeline })
}
