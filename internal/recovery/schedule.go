package recovery

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/holdfast/holdfast/internal/sys/objstore"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Schedule takes backups at an interval. The names of the files are its only state, so it continues across restarts.
type Schedule struct {
	Store  objstore.Store
	Folder string // it touches no other
	Every  time.Duration
	Keep   int
}

const retryAfter = time.Minute

// Run calls backup whenever one is due and report with each result, until ctx is done. Old backups are deleted only after a
// new one is stored. newest is the time of the newest stored backup, or zero if that is unknown.
func (s Schedule) Run(ctx context.Context, backup func(context.Context, io.Writer) error, report func(newest time.Time, err error)) error {
	files := objstore.Rotation{Store: s.Store, Folder: s.Folder, Suffix: ".age", Keep: s.Keep}
	for {
		newest, err := files.Newest(ctx)
		if err == nil && time.Since(newest) >= s.Every {
			now := time.Now()
			if err = files.Add(ctx, now, func(w io.Writer) error { return backup(ctx, w) }); err == nil {
				newest = now
			}
		}
		wait := time.Until(newest.Add(s.Every))
		if err != nil {
			wait, err = min(s.Every, retryAfter), fmt.Errorf("take the scheduled backup: %w", err)
		}
		if ctx.Err() == nil {
			report(newest, err)
		}
		if err := pause.For(ctx, wait); err != nil {
			return err
		}
	}
}
