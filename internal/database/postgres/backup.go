package postgres

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast/holdfast/internal/database/backup"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// The methods in this file run concurrently with Lead. They use their own sessions.

// archiver is the pseudo-member whose replication slot retains the log until it is archived. Like any slot, it holds at most
// max_slot_wal_keep_size, so an unreachable destination cannot fill the disk.
const archiver = "walarchiving"

var _ backup.LogSource = (*Engine)(nil)

// inSession runs f in a new session of the primary.
func (e *Engine) inSession(ctx context.Context, f func(*pgconn.PgConn, identity) error) error {
	conn, err := e.connect(ctx, driver.Loopback, e.user.port, "sslmode=disable synchronous_commit=on")
	if err != nil {
		return err
	}
	defer hangUp(conn)
	self, err := identify(ctx, conn)
	if err == nil && self.timeline == 0 {
		err = errors.New("the server is no longer the primary")
	}
	if err != nil {
		return err
	}
	return f(conn, self)
}

// WriteBase implements backup.Source.
func (e *Engine) WriteBase(ctx context.Context, w io.Writer) (base backup.Base, err error) {
	err = e.inSession(ctx, func(conn *pgconn.PgConn, self identity) error {
		base = backup.Base{Version: e.version, Timeline: uint64(self.timeline), Start: self.flushed}
		cmd := e.tool(ctx, "pg_basebackup", "--pgdata", "-", "--format", "tar", "--wal-method", "fetch", "--checkpoint", "fast", "--no-manifest", "--no-password",
			"--dbname", fmt.Sprintf("host=%s port=%s user=%s passfile=%s", driver.Loopback, e.user.port, account, e.RunPath(passFile)))
		cmd.Stdout = w
		if err := e.Run(cmd, nil); err != nil {
			return err
		}
		base.Finished = time.Now()
		if self, err = identify(ctx, conn); err != nil {
			return err
		}
		// A primary that has been replaced cannot commit this, and its copy may have changes that the database never had.
		base.End = self.flushed
		_, err := conn.Exec(ctx, loggedCommit).ReadAll()
		return err
	})
	return base, err
}

// loggedCommit is a statement whose transaction changes no data, but waits for a standby and leaves its time in the log.
const loggedCommit = "SELECT pg_logical_emit_message(true, 'holdfast', '')"

// LogFiles implements backup.LogSource.
func (e *Engine) LogFiles(ctx context.Context) (files []backup.LogFile, err error) {
	err = e.inSession(ctx, func(conn *pgconn.PgConn, self identity) error {
		if err = reserveLog(ctx, conn, archiver); err == nil {
			files, err = e.completeLog(self)
		}
		return err
	})
	return files, err
}

// mark is the result of the last Mark.
type mark struct {
	time     time.Time // just before its commit
	switched uint64    // a position in the segment that it completed, or its end
	idle     string    // the server's snapshot after that commit
}

// Mark implements backup.LogSource.
func (e *Engine) Mark(ctx context.Context, forced bool) error {
	return e.inSession(ctx, func(conn *pgconn.PgConn, _ identity) error {
		const snapshot = "SELECT pg_current_snapshot()" // it changes when a transaction ends
		rows, err := queryAt(ctx, conn, snapshot)
		if last := e.marked.Load(); err != nil || !forced && last != nil && last.idle == rows[0][0] {
			return err
		}
		next := mark{time: time.Now().Truncate(time.Millisecond)}
		if _, err := queryAt(ctx, conn, loggedCommit); err != nil {
			return fmt.Errorf("commit, which needs a standby: %w", err)
		}
		if rows, err = queryAt(ctx, conn, snapshot+", pg_switch_wal()"); err != nil {
			return err
		}
		next.idle, next.switched = rows[0][0], parseLSN(rows[0][1])
		e.marked.Store(&next)
		return nil
	})
}

// completeLog lists the history files, and the complete segments of the primary's history.
func (e *Engine) completeLog(self identity) (files []backup.LogFile, _ error) {
	names, err := e.Entries("pg_wal")
	if err != nil {
		return nil, err
	}
	history, _ := e.Data.ReadFile(historyFile(self.timeline)) // the first timeline has none
	end := holdfast.DatabasePosition{Timeline: self.timeline, Offset: self.flushed}
	for _, name := range names {
		info, err := e.Data.Lstat("pg_wal/" + name)
		if err != nil { // it has just been recycled
			continue
		}
		f := backup.LogFile{Name: name}
		if strings.HasSuffix(name, ".history") {
			files = append(files, f)
			continue
		}
		if len(name) != 24 {
			continue
		}
		timeline, _ := strconv.ParseUint(name[:8], 16, 32)
		segment, _ := strconv.ParseUint(name[8:], 16, 64)
		f.Start = segment>>32<<32 + uint64(uint32(segment))*uint64(info.Size())
		f.End = f.Start + uint64(info.Size())
		if m := e.marked.Load(); m != nil && f.Start < m.switched && m.switched <= f.End {
			f.Marked = m.time
		}
		if _, diverged := forkPoint(string(history), end, holdfast.DatabasePosition{Timeline: uint32(timeline), Offset: f.End}); !diverged && e.isWritten(f) {
			files = append(files, f)
		}
	}
	return files, nil
}

// isWritten reports whether a segment has the content that its name promises. A recycled one has that of an earlier segment.
func (e *Engine) isWritten(f backup.LogFile) bool {
	file, err := e.Data.Open("pg_wal/" + f.Name)
	if err != nil {
		return false
	}
	defer file.Close()
	var header [16]byte
	_, err = io.ReadFull(file, header[:])
	return err == nil && binary.NativeEndian.Uint64(header[8:]) == f.Start // xlp_pageaddr
}

// WriteLog implements backup.LogSource.
func (e *Engine) WriteLog(f backup.LogFile, w io.Writer) error {
	file, err := e.Data.Open("pg_wal/" + f.Name)
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err := io.Copy(w, file); err != nil {
		return err
	}
	_, err = e.Data.Lstat("pg_wal/" + f.Name) // the server renames a segment before it reuses it
	return err
}

// ReleaseLog implements backup.LogSource.
func (e *Engine) ReleaseLog(ctx context.Context, before uint64) error {
	if e.released.Load() == before {
		return nil
	}
	return e.inSession(ctx, func(conn *pgconn.PgConn, _ identity) error {
		position := quote(formatLSN(before))
		_, err := queryAt(ctx, conn, "SELECT pg_replication_slot_advance(slot_name, "+position+") FROM pg_replication_slots WHERE slot_name = "+
			quote(memberName(archiver))+" AND restart_lsn < "+position)
		if err == nil {
			e.released.Store(before)
		}
		return err
	})
}

// recoverySignal marks a restored backup whose log has yet to be replayed.
const recoverySignal = "recovery.signal"
