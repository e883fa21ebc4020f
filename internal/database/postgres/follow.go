package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Follow implements database.Engine.
func (e *Engine) Follow(ctx context.Context, o database.Orders, m database.Monitor) error {
	if err := e.prepare(ctx, o); err != nil {
		return err
	}
	s := &standby{Engine: e, orders: o, monitor: m}
	s.progress(holdfast.MemberCatchingUp, "connecting to the primary")
	return e.retry(ctx, m, holdfast.MemberCatchingUp, func() error { return s.run(ctx) })
}

// standby is the task of Follow.
type standby struct {
	*Engine
	orders  database.Orders
	monitor database.Monitor

	source  *pgconn.PgConn             // at the primary, during run
	at      *holdfast.DatabasePosition // the end of the log, while the server is detached
	rewound bool
	refused bool // the last check of the managers' role failed
}

func (s *standby) progress(state holdfast.MemberState, detail string) {
	s.Report(s.monitor, holdfast.MemberStatus{State: state, Detail: detail, Position: holdfast.DatabasePosition{Timeline: s.orders.Timeline}})
}

// sourceInfo returns the libpq connection string for the primary.
func (s *standby) sourceInfo() string {
	return fmt.Sprintf("host=%s port=%d user=%s passfile=%s connect_timeout=5 tcp_user_timeout=20000 keepalives_idle=5 keepalives_interval=5",
		s.orders.Source.Addr(), s.orders.Source.Port(), account, s.RunPath(passFile))
}

// run attaches the server to the primary, and returns when it stops streaming.
func (s *standby) run(ctx context.Context) error {
	if s.promotedByHand() {
		s.stopNow()
		s.Notice("this standby was promoted without Holdfast, and is copied again: use holdfast db switchover or holdfast db promote instead")
	}
	keep := s.usable() && !s.stalled && s.State.Rebuilds >= s.orders.Rebuilds && (s.State.Pending == 0 || s.State.Pending == s.orders.Timeline)
	if keep && s.State.Pending == 0 && s.at == nil {
		at, err := s.detach(ctx)
		if err != nil {
			return err
		}
		s.at = &at
	}
	primary, err := s.connectSource(ctx)
	if err != nil {
		return err
	}
	defer hangUp(s.source)
	if !keep {
		err = s.clone(ctx)
	} else if s.at != nil {
		err = s.reconcile(ctx, *s.at, primary)
	}
	if s.at = nil; err != nil {
		return err
	}
	if err := s.attach(ctx); err != nil {
		return err
	}
	return s.watch(ctx)
}

// connectSource connects to the primary once it has been promoted, and makes it retain the log for this member.
func (s *standby) connectSource(ctx context.Context) (primary identity, err error) {
	if !s.orders.Source.IsValid() {
		return primary, errors.New("waiting for the primary to start")
	}
	if s.source, err = s.connect(ctx, s.orders.Source.Addr().String(), strconv.Itoa(int(s.orders.Source.Port())), "sslmode=prefer connect_timeout=2"); err != nil {
		return primary, fmt.Errorf("connect to the primary: %w", err)
	}
	defer func() {
		if err != nil {
			hangUp(s.source)
		}
	}()
	for primary, err = identify(ctx, s.source); err == nil && primary.timeline == 0; primary, err = identify(ctx, s.source) {
		if err := s.Sleep(ctx, driver.FastPoll/2); err != nil {
			return primary, err
		}
	}
	if err != nil {
		return primary, fmt.Errorf("query the primary: %w", err)
	}
	if primary.systemID != s.orders.SystemID || primary.timeline != s.orders.Timeline {
		return primary, fmt.Errorf("the server at %s is not the primary of timeline %d", s.orders.Source, s.orders.Timeline)
	}
	return primary, reserveLog(ctx, s.source, s.Node)
}

// reserveLog makes a primary retain its log for node.
func reserveLog(ctx context.Context, primary *pgconn.PgConn, node string) error {
	slot := quote(memberName(node))
	_, err := queryAt(ctx, primary, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE wal_status = 'lost' AND slot_name = "+slot+
		"; SELECT pg_create_physical_replication_slot("+slot+", true) WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = "+slot+")")
	return err
}

// reconcile rewinds or clones unless the primary can continue the log that ends at at.
func (s *standby) reconcile(ctx context.Context, at holdfast.DatabasePosition, primary identity) error {
	rows, err := queryAt(ctx, s.source, "SELECT pg_read_file("+quote(historyFile(primary.timeline))+", 0, 1 << 24, true)")
	if err != nil {
		return err
	}
	history := rows[0][0]
	if rows, err = s.query(ctx, "SELECT pg_last_wal_replay_lsn()"); err != nil {
		return err
	}
	at.Offset = parseLSN(rows[0][0]) // an incomplete record after it does not count
	fork, diverged := forkPoint(history, holdfast.DatabasePosition{Timeline: primary.timeline, Offset: primary.flushed}, at)
	related, err := s.sharesTimeline(ctx, at.Timeline)
	if err != nil {
		return err
	}
	if !related {
		own, _ := s.Data.ReadFile(historyFile(at.Timeline)) // sharesTimeline has read it
		fork, _ = forkPoint(string(own), at, holdfast.DatabasePosition{Timeline: at.Timeline - 1})
		diverged = true
	}
	next := at.Offset
	if diverged {
		next = fork
		// Before version 16, pg_rewind needs a checkpoint on the primary's timeline. It may remove the log that follows the fork.
		if err := checkpoint(ctx, s.source); err != nil {
			return err
		}
	}
	rows, err = queryAt(ctx, s.source, "SELECT FROM pg_ls_waldir() WHERE length(name) = 24 AND right(name, 16) = right(pg_walfile_name("+quote(formatLSN(next+1))+"), 16)")
	if err != nil {
		return err
	}
	retained := len(rows) > 0 || next == primary.flushed
	if !diverged && retained {
		return nil
	}
	if diverged {
		s.progress(holdfast.MemberRewinding, "its log differs from the primary's after "+formatLSN(fork))
		s.Stop(ctx)
		if err := s.keepDivergedLog(ctx, fork, at); err != nil {
			return err
		}
	}
	if diverged && related && retained && !s.rewound && at.Timeline != primary.timeline {
		s.rewound = true
		err := s.rewind(ctx, at)
		if err == nil || ctx.Err() != nil {
			return err
		}
		s.Log.Warn("cloning instead of rewinding", "err", err)
	}
	return s.clone(ctx)
}

// sharesTimeline reports false if the primary knows another timeline by the number that this server's has. That takes two
// restores of the cluster state, with forced promotions of different members.
func (s *standby) sharesTimeline(ctx context.Context, timeline uint32) (bool, error) {
	if s.missing(historyFile(timeline)) { // the first timeline has none
		return true, nil
	}
	own, err := s.Data.ReadFile(historyFile(timeline))
	if err != nil {
		return false, err
	}
	rows, err := queryAt(ctx, s.source, "SELECT pg_read_file("+quote(historyFile(timeline))+", 0, 1 << 24, true)")
	if err != nil {
		return false, err
	}
	return slices.Contains([]string{"", placeholder, string(own)}, rows[0][0]), nil
}

// attach points the server at the primary, starting it if necessary.
func (s *standby) attach(ctx context.Context) error {
	s.conninfo = s.sourceInfo() + " application_name=" + memberName(s.Node)
	err := s.startStandby(ctx)
	if driver.IsFatal(err) && s.State.Pending != 0 { // the next replica clones, in case the copy is at fault
		return errors.Join(err, s.Advance(driver.Rewinding))
	}
	if err != nil {
		return err
	}
	if s.State.Pending != 0 {
		if err := s.Save(driver.State{Rebuilds: s.State.Rebuilds}); err != nil {
			return driver.Fatal(err)
		}
	}
	if err := s.configure(ctx); err != nil {
		return err
	}
	return s.dropSlots(ctx, nil)
}

const (
	// caughtUpWithin is how far a standby may be behind, in bytes, when it first counts as caught up.
	caughtUpWithin = 16 << 20
	// reattachAfter is how long a standby may fail to stream before the manager looks for the reason.
	reattachAfter = 3 * time.Second
)

// watch reports whether the server is streaming, and returns an error once it has not been for a while.
func (s *standby) watch(ctx context.Context) error {
	caughtUp := false
	for begun, streamed := time.Now(), time.Now(); ; {
		if s.promotedByHand() {
			return errPromotedByHand
		}
		rows, err := s.query(ctx, "SELECT flushed_lsn, received_tli FROM pg_stat_wal_receiver WHERE status = 'streaming'")
		if err != nil {
			return err
		}
		if len(rows) > 0 {
			streamed = time.Now()
		}
		wait := driver.Backoff(begun)
		switch {
		case len(rows) == 0 && (caughtUp || time.Since(streamed) > reattachAfter):
			return errors.New("not streaming from the primary")
		case len(rows) == 0:
			s.progress(holdfast.MemberCatchingUp, "connecting to the primary")
		case !caughtUp:
			primary, err := identify(ctx, s.source)
			if err != nil {
				return fmt.Errorf("query the primary: %w", err)
			}
			caughtUp = parseLSN(rows[0][0])+caughtUpWithin >= primary.flushed && driver.Number(rows[0][1]) == uint64(s.orders.Timeline)
			if caughtUp {
				hangUp(s.source)
			} else {
				s.progress(holdfast.MemberCatchingUp, "")
			}
		}
		if err := s.checkReplay(ctx); err != nil {
			return err
		}
		if caughtUp {
			wait = driver.SlowPoll
			s.progress(holdfast.MemberStandby, "")
		}
		if err := s.maintain(ctx); err != nil {
			return err
		}
		if err := s.Sleep(ctx, wait); err != nil {
			return err
		}
	}
}

// maintain checks the disk and the settings, and that the other members could log in here after a promotion.
func (s *standby) maintain(ctx context.Context) error {
	if !s.MaintenanceDue() {
		return nil
	}
	s.NoteSpace(s.Free())
	if _, err := s.enforce(ctx); err != nil {
		return err
	}
	err := s.checkAccount(ctx)
	if driver.IsTimeout(err) || ctx.Err() != nil {
		return err
	}
	s.SetRisk("account", "")
	if err != nil && s.refused { // the primary has had time to repair it
		s.SetRisk("account", "role "+account+" cannot log in: "+reason(err))
	}
	s.refused = err != nil
	return nil
}

// checkReplay resumes a paused replay, and notes its progress. Two waits do not count as being behind: for the rest of a record,
// and for a client's query, which a failover would end.
func (s *standby) checkReplay(ctx context.Context) error {
	rows, err := s.query(ctx, `SELECT pg_is_wal_replay_paused(), pg_last_wal_replay_lsn(),
		pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > CASE wait_event WHEN 'RecoveryWalStream' THEN 32768 ELSE 0 END,
		wait_event LIKE 'RecoveryConflict%' OR wait_event_type IN ('Lock', 'BufferPin')
		FROM pg_stat_activity WHERE backend_type = 'startup'`)
	if err != nil || len(rows) == 0 {
		return err
	}
	s.NoteReplay(parseLSN(rows[0][1]), rows[0][2] == "t" && rows[0][3] != "t")
	if rows[0][0] == "t" {
		return s.resumeReplay(ctx)
	}
	return nil
}
