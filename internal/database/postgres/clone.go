package postgres

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// clone replaces the data with a copy of the primary's. The old data is deleted only once the copy is complete.
func (s *standby) clone(ctx context.Context) error {
	s.Stop(ctx)
	if err := s.mayReplace(ctx); err != nil {
		return err
	}
	if s.Complete() && s.promotedByHand() {
		if err := s.keepWholeLog(); err != nil {
			return err
		}
	}
	s.progress(holdfast.MemberCloning, "copying the primary's data")
	cmd := s.tool(ctx, "pg_basebackup", "--pgdata", filepath.Join(s.DataDir, driver.CloneDir), "--dbname", s.sourceInfo(), "--no-password",
		"--wal-method", "stream", "--slot", memberName(s.Node), "--checkpoint", "fast", "--no-manifest", "--progress")
	if err := s.Run(cmd, func(line string) { s.progress(holdfast.MemberCloning, line) }); err != nil {
		return driver.Expensive(errors.Join(err, s.Data.RemoveAll(driver.CloneDir)))
	}
	if err := s.WriteData(filepath.Join(driver.CloneDir, standbySignal), ""); err != nil {
		return err
	}
	s.stalled = false
	return s.InstallClone(s.orders)
}

// mayReplace returns an error if the data directory holds anything but an older copy of this database, unless an operator has
// asked for a rebuild.
func (s *standby) mayReplace(ctx context.Context) error {
	if s.Replaceable(s.orders) {
		return nil
	}
	what := "other files"
	if control, err := s.controlData(ctx); err == nil {
		later, err := s.historyAfter(s.orders.Timeline)
		if what = "another database"; control["Database system identifier"] == s.orders.SystemID {
			what = "a later timeline of this database"
			if err == nil && len(later) == 0 {
				return nil
			}
		}
	}
	return driver.ErrForeign(what)
}

// rewind undoes the changes of a cleanly stopped server that the primary does not have. Its log ends at at.
func (s *standby) rewind(ctx context.Context, at holdfast.DatabasePosition) error {
	control, err := s.controlData(ctx)
	if err != nil {
		return err
	}
	// Before version 16, pg_rewind takes each side's timeline from its last checkpoint.
	if control["Database cluster state"] != "shut down in recovery" || driver.Number(control["Latest checkpoint's TimeLineID"]) != uint64(at.Timeline) {
		return errors.New("the server has no checkpoint on its last timeline")
	}
	if err := s.Save(driver.State{Step: driver.Rewinding, Rebuilds: s.State.Rebuilds, Pending: s.orders.Timeline}); err != nil {
		return err
	}
	cmd := s.tool(ctx, "pg_rewind", "--target-pgdata", s.DataDir, "--source-server", s.sourceInfo()+" dbname=postgres", "--no-ensure-shutdown")
	if err := s.Run(cmd, nil); err != nil {
		return err
	}
	if !s.Exists("backup_label") {
		return errors.New("pg_rewind changed nothing")
	}
	return s.Advance("")
}

// keepDivergedLog copies the log from fork to end into the state directory, for an operator to inspect with pg_waldump.
func (e *Engine) keepDivergedLog(ctx context.Context, fork uint64, end holdfast.DatabasePosition) error {
	control, err := e.controlData(ctx)
	if err != nil {
		return err
	}
	size := max(driver.Number(control["Bytes per WAL segment"]), 1)
	segment := func(lsn uint64) string { return fmt.Sprintf("%08X%08X", lsn>>32, uint64(uint32(lsn))/size) }
	names, err := e.Entries("pg_wal")
	if err != nil {
		return err
	}
	var diverged []string
	for _, name := range names {
		if len(name) == 24 && name[8:] >= segment(fork) && name[8:] <= segment(end.Offset) {
			diverged = append(diverged, filepath.Join("pg_wal", name))
		}
	}
	return e.KeepDiverged(fmt.Sprintf("timeline-%d-from-%s", end.Timeline, strings.ReplaceAll(formatLSN(fork), "/", "-")), diverged)
}

// keepWholeLog is keepDivergedLog for a server that was promoted by hand. Where its log ends is unknown, and the primary may also
// lack commits from before the promotion.
func (e *Engine) keepWholeLog() error {
	marker, err := e.Data.Lstat(standbyMarker) // its time is the same for each attempt, and differs for the next promotion
	if err != nil {
		return err
	}
	names, err := e.Entries("pg_wal")
	if err != nil {
		return err
	}
	var log []string
	for _, name := range names {
		if len(strings.TrimSuffix(name, ".partial")) == 24 {
			log = append(log, filepath.Join("pg_wal", name))
		}
	}
	return e.KeepDiverged(fmt.Sprintf("promoted-by-hand-%d", marker.ModTime().UnixMilli()), log)
}
