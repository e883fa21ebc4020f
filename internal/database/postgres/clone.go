package postgres

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/sys/durable"
)

// cloneDir receives a clone. It is inside the data directory, which is usually a mount point that cannot be renamed.
const cloneDir = ".holdfast-clone"

// clone replaces the data with a copy of the primary's. The old data is deleted only once the copy is complete.
func (s *standby) clone(ctx context.Context) error {
	s.Stop(ctx)
	if err := s.mayReplace(ctx); err != nil {
		return err
	}
	s.progress(holdfast.MemberCloning, "copying the primary's data")
	cmd := s.tool(ctx, "pg_basebackup", "--pgdata", filepath.Join(s.cfg.DataDir, cloneDir), "--dbname", s.sourceInfo(), "--no-password",
		"--wal-method", "stream", "--slot", memberName(s.cfg.Node), "--checkpoint", "fast", "--no-manifest", "--progress")
	if err := s.runTool(cmd, func(line string) { s.progress(holdfast.MemberCloning, line) }); err != nil {
		return expensive{errors.Join(err, s.data.RemoveAll(cloneDir))}
	}
	if err := s.save(state{Step: discarding, Rebuilds: s.orders.Rebuilds, Pending: s.orders.Timeline}); err != nil {
		return fatal{err}
	}
	s.stalled = false
	if err := s.installClone(); err != nil {
		return fatal{err}
	}
	return nil
}

// mayReplace returns an error if the data directory holds anything but an older copy of this database, unless an operator has
// asked for a rebuild.
func (s *standby) mayReplace(ctx context.Context) error {
	if s.state.ID == s.cfg.ID || s.orders.Rebuilds > s.state.Rebuilds || s.requireEmpty() == nil {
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
	return expensive{fmt.Errorf("the volume on this node holds %s: to delete that and copy the primary, use holdfast db rebuild", what)}
}

// installClone moves a complete clone into place. It can be interrupted and repeated at any point.
func (e *Engine) installClone() error {
	if e.state.Step == discarding {
		if err := e.emptyData(cloneDir); err != nil {
			return err
		}
		if err := e.advance(installing); err != nil {
			return err
		}
	}
	if e.exists(cloneDir) {
		names, err := e.entries(cloneDir)
		if err != nil {
			return err
		}
		for _, name := range names {
			if err := e.data.Rename(filepath.Join(cloneDir, name), name); err != nil {
				return err
			}
		}
		if err := e.data.RemoveAll(cloneDir); err != nil {
			return err
		}
	}
	if err := e.writeData(standbySignal, ""); err != nil {
		return err
	}
	return e.advance("")
}

// emptyData deletes everything in the data directory except keep.
func (e *Engine) emptyData(keep ...string) error {
	names, err := e.entries(".")
	for _, name := range names {
		if err == nil && !slices.Contains(keep, name) {
			err = e.data.RemoveAll(name)
		}
	}
	return errors.Join(err, e.syncDir("."))
}

// rewind undoes the changes of a cleanly stopped server that the primary does not have. Its log ends at at.
func (s *standby) rewind(ctx context.Context, at holdfast.DatabasePosition) error {
	control, err := s.controlData(ctx)
	if err != nil {
		return err
	}
	// Before version 16, pg_rewind takes each side's timeline from its last checkpoint.
	if control["Database cluster state"] != "shut down in recovery" || number(control["Latest checkpoint's TimeLineID"]) != uint64(at.Timeline) {
		return errors.New("the server has no checkpoint on its last timeline")
	}
	if err := s.save(state{Step: rewinding, Rebuilds: s.state.Rebuilds, Pending: s.orders.Timeline}); err != nil {
		return err
	}
	cmd := s.tool(ctx, "pg_rewind", "--target-pgdata", s.cfg.DataDir, "--source-server", s.sourceInfo()+" dbname=postgres", "--no-ensure-shutdown")
	if err := s.runTool(cmd, func(string) {}); err != nil {
		return err
	}
	if !s.exists("backup_label") {
		return errors.New("pg_rewind changed nothing")
	}
	return s.advance("")
}

// keepDivergedLog copies the log from fork to end into the state directory, for an operator to inspect with pg_waldump.
func (e *Engine) keepDivergedLog(ctx context.Context, fork uint64, end holdfast.DatabasePosition) error {
	control, err := e.controlData(ctx)
	if err != nil {
		return err
	}
	size := max(number(control["Bytes per WAL segment"]), 1)
	segment := func(lsn uint64) string { return fmt.Sprintf("%08X%08X", lsn>>32, uint64(uint32(lsn))/size) }
	parent := filepath.Join(e.cfg.StateDir, "diverged")
	dir := filepath.Join(parent, fmt.Sprintf("timeline-%d-from-%s", end.Timeline, strings.ReplaceAll(formatLSN(fork), "/", "-")))
	names, err := e.entries("pg_wal")
	if err := errors.Join(err, os.MkdirAll(dir, 0o700)); err != nil {
		return err
	}
	for _, name := range names {
		if len(name) == 24 && name[8:] >= segment(fork) && name[8:] <= segment(end.Offset) {
			if err := e.copyOut(filepath.Join("pg_wal", name), filepath.Join(dir, name)); err != nil {
				return expensive{fmt.Errorf("keep the diverged log: %w", err)}
			}
		}
	}
	e.warning = "log that the new primary does not have was kept in " + dir
	return errors.Join(durable.SyncDir(parent), durable.SyncDir(e.cfg.StateDir))
}

// copyOut durably copies a file from the data directory to path.
func (e *Engine) copyOut(name, path string) error {
	from, err := e.data.Open(name)
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	if err = errors.Join(err, to.Close()); err != nil {
		return errors.Join(err, os.Remove(to.Name()))
	}
	return durable.Rename(to.Name(), path)
}
