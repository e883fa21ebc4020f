package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Seal implements database.Engine.
func (e *Engine) Seal(ctx context.Context, o database.Orders, m database.Monitor) error {
	if err := e.prepare(ctx, o); err != nil {
		return err
	}
	return e.retry(ctx, m, holdfast.MemberStarting, func() error {
		for e.Complete() && e.promotedByHand() {
			e.stopNow()
			e.Report(m, holdfast.MemberStatus{State: holdfast.MemberEmpty, Detail: "it was promoted without Holdfast: to use this copy, delete $PGDATA/" +
				standbyMarker + " in its replica, and then run holdfast db promote"})
			if err := pause.For(ctx, driver.SlowPoll); err != nil {
				return err
			}
		}
		if !e.usable() || e.State.Pending != 0 {
			e.stopNow()
			return e.ReportEmpty(ctx, m)
		}
		at, err := e.detach(ctx)
		if err != nil {
			return err
		}
		e.Report(m, holdfast.MemberStatus{State: holdfast.MemberSealed, Position: at})
		for err == nil && !e.promotedByHand() {
			err = e.Sleep(ctx, driver.SlowPoll)
		}
		return cmp.Or(err, errPromotedByHand)
	})
}

// detach makes the server a standby that replicates from nobody and has replayed its whole log, and returns the log's end.
func (e *Engine) detach(ctx context.Context) (holdfast.DatabasePosition, error) {
	e.conninfo = ""
	for {
		if err := e.startStandby(ctx); err != nil {
			return holdfast.DatabasePosition{}, err
		}
		if err := e.configure(ctx); err != nil {
			return holdfast.DatabasePosition{}, err
		}
		if err := e.ping(ctx); err != nil { // the startup process has the signal now, and will not start another receiver
			return holdfast.DatabasePosition{}, err
		}
		at, err := e.awaitReplay(ctx)
		if err != nil {
			return at, err
		}
		// History without any log on its timeline is left by a promotion that failed. The server has made that its target.
		unused, err := e.historyAfter(at.Timeline)
		if err != nil || len(unused) == 0 {
			return at, err
		}
		e.Stop(ctx)
		for _, timeline := range slices.Backward(unused) {
			if err := e.Data.Remove(historyFile(timeline)); err != nil {
				return at, driver.Fatal(err)
			}
		}
	}
}

// awaitReplay waits until the WAL receiver has exited and the startup process has nothing more to replay. It ends all
// client sessions, whose queries could delay that.
func (e *Engine) awaitReplay(ctx context.Context) (at holdfast.DatabasePosition, _ error) {
	replication, err := e.forceLogin(ctx, "replication=database")
	if err != nil {
		return at, err
	}
	defer hangUp(replication)
	for {
		if e.promotedByHand() {
			return at, errPromotedByHand
		}
		rows, err := e.query(ctx, `SELECT
			NOT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'walreceiver')
				AND EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'startup' AND wait_event = 'RecoveryRetrieveRetryInterval'),
			pg_last_wal_receive_lsn(), pg_is_wal_replay_paused(),
			(SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND usename <> `+quote(account)+`)`)
		if err == nil && rows[0][2] == "t" {
			err = e.resumeReplay(ctx)
		}
		if err != nil {
			return at, err
		}
		if idle, received := rows[0][0] == "t", parseLSN(rows[0][1]); idle {
			// This is the received position if it is on the timeline being replayed, and otherwise the replayed one.
			if rows, err = queryAt(ctx, replication, "IDENTIFY_SYSTEM"); err != nil {
				return at, err
			}
			if at = (holdfast.DatabasePosition{Timeline: uint32(driver.Number(rows[0][1])), Offset: parseLSN(rows[0][2])}); at.Offset >= received {
				return at, nil
			}
		}
		if err := e.Sleep(ctx, driver.FastPoll/2); err != nil {
			return at, err
		}
	}
}

func historyFile(timeline uint32) string { return fmt.Sprintf("pg_wal/%08X.history", timeline) }

// historyAfter returns the timelines above timeline that have a history file, in ascending order.
func (e *Engine) historyAfter(timeline uint32) (later []uint32, _ error) {
	names, err := e.Entries("pg_wal")
	for _, name := range names {
		digits, ok := strings.CutSuffix(name, ".history")
		if n, err := strconv.ParseUint(digits, 16, 32); ok && err == nil && uint32(n) > timeline {
			later = append(later, uint32(n))
		}
	}
	return later, err
}

// placeholder is the content of the history file of a timeline that this server's data was never on.
const placeholder = "# Holdfast reserved this timeline for a promotion elsewhere.\n"

// reserveTimelines makes the next promotion choose timeline. PostgreSQL takes the first number without a history file. Two
// members that are promoted in turn would take the same one, and pg_rewind could not tell their logs apart.
func (e *Engine) reserveTimelines(timeline uint32) error {
	known, err := e.historyAfter(0)
	if err != nil {
		return err
	}
	for next := slices.Max(append(known, 1)) + 1; next < timeline; next++ {
		if err := e.WriteData(historyFile(next), placeholder); err != nil {
			return err
		}
	}
	return nil
}

// removePlaceholders removes the placeholders that no real timeline follows, which a standby would try to recover to.
func (e *Engine) removePlaceholders() error {
	known, err := e.historyAfter(0)
	for _, timeline := range slices.Backward(known) {
		text, readErr := e.Data.ReadFile(historyFile(timeline))
		if readErr != nil || !strings.HasPrefix(placeholder, string(text)) {
			return errors.Join(err, readErr)
		}
		err = errors.Join(err, e.Data.Remove(historyFile(timeline)))
	}
	return err
}

// forkPoint returns where a primary's log, which ends at end and has the given timeline history, leaves the log that ends at
// at. It reports false if the latter is a prefix of the former.
func forkPoint(history string, end, at holdfast.DatabasePosition) (offset uint64, diverged bool) {
	if at.Timeline == end.Timeline {
		return end.Offset, at.Offset > end.Offset
	}
	for line := range strings.Lines(history) {
		fields := strings.Fields(line)
		if len(fields) < 2 || strings.HasPrefix(line, "#") || uint32(driver.Number(fields[0])) > at.Timeline {
			continue
		}
		if offset = parseLSN(fields[1]); uint32(driver.Number(fields[0])) == at.Timeline {
			return offset, at.Offset > offset
		}
	}
	return offset, true // the primary was never on that timeline
}
