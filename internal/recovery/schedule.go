package recovery

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Schedule takes backups at an interval. The names of the files are its only state, so it continues across restarts.
type Schedule struct {
	Dir        string // must exist: it may be on a disk that is not mounted
	Every      time.Duration
	Keep       int
	Recipients []string // age public keys
}

const (
	fileLayout = "20060102T150405Z.age"
	retryAfter = time.Minute
)

// Run calls backup whenever one is due and report with each result, until ctx is done. It touches
// only files whose names start with prefix. Old backups are deleted only after a new one is on
// disk.
func (s Schedule) Run(ctx context.Context, prefix string, backup func(context.Context, io.Writer) error, report func(error)) error {
	for {
		wait, err := s.step(prefix, func(f *os.File) error { return backup(ctx, f) })
		if err != nil {
			wait, err = min(s.Every, retryAfter), fmt.Errorf("take the scheduled backup in %s: %w", s.Dir, err)
		}
		if ctx.Err() == nil {
			report(err)
		}
		if err := pause.For(ctx, wait); err != nil {
			return err
		}
	}
}

// step takes a backup if one is due, and returns the time until the next.
func (s Schedule) step(prefix string, backup func(*os.File) error) (time.Duration, error) {
	files, err := os.ReadDir(s.Dir)
	if err != nil {
		return 0, err
	}
	var kept []string // oldest first
	now, newest := time.Now(), time.Time{}
	for _, f := range files {
		stamp, ours := strings.CutPrefix(f.Name(), prefix)
		stamp, partial := strings.CutSuffix(stamp, ".tmp")
		switch taken, err := time.Parse(fileLayout, stamp); {
		case !ours || err != nil || taken.After(now): // a clock that was wrong must not suspend backups
		case partial:
			if err := os.Remove(filepath.Join(s.Dir, f.Name())); err != nil {
				return 0, err
			}
		default:
			kept, newest = append(kept, f.Name()), taken
		}
	}
	if due := newest.Add(s.Every); due.After(now) {
		return due.Sub(now), nil
	}
	if err := durable.WriteStream(filepath.Join(s.Dir, prefix+now.UTC().Format(fileLayout)), backup); err != nil {
		return 0, err
	}
	for _, name := range kept[:max(0, len(kept)+1-s.Keep)] {
		err = errors.Join(err, os.Remove(filepath.Join(s.Dir, name)))
	}
	return time.Until(now.Add(s.Every)), err
}
