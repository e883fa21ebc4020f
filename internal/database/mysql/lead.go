package mysql

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Lead implements database.Engine.
func (e *Engine) Lead(ctx context.Context, o database.Orders, m database.Monitor) error {
	if err := e.prepare(ctx, o); err != nil {
		return err
	}
	if !e.usable() && o.SystemID != "" {
		return e.ReportEmpty(ctx, m)
	}
	if !e.usable() {
		if err := e.create(ctx, m); err != nil {
			return err
		}
	}
	if !o.Promote && o.SystemID != "" && e.Exists(resetFile) { // the planner then promotes a member on a new timeline
		return e.Seal(ctx, o, m)
	}
	if !o.Promote && e.Exists(standbyFile) {
		return errors.New("its volume holds a standby's copy, and no promotion was ordered")
	}
	if id := e.systemID(); o.SystemID != "" && id != o.SystemID {
		return fmt.Errorf("its volume holds database %q, not %s", id, o.SystemID)
	}
	p := &primary{Engine: e, orders: o, monitor: m}
	return e.Retry(ctx, m, holdfast.MemberStarting, func() error {
		err := p.run(ctx)
		if p.failing.IsZero() {
			p.failing = time.Now()
		}
		if time.Since(p.failing) > 3*restartAfter || isLockedOut(err) { // a restart repairs accounts and frees locks
			return driver.Fatal(err)
		}
		return err
	})
}

// primary is the task of Lead.
type primary struct {
	*Engine
	orders  database.Orders
	monitor database.Monitor
	failing time.Time // since when run has failed without confirming the orders; zero if it has not
}

func (p *primary) run(ctx context.Context) error {
	if err := p.start(ctx); err != nil {
		return err
	}
	s := p.source.Load()
	if s == nil {
		timeline, err := p.takeOver(ctx)
		if err != nil {
			return err
		}
		s = p.startSource(timeline)
	}
	if err := p.admit(ctx, s); err != nil {
		return err
	}
	return p.watch(ctx, s)
}

// takeOver makes the server the primary, still closed to clients, and returns its timeline.
func (p *primary) takeOver(ctx context.Context) (timeline uint32, _ error) {
	if p.Exists(standbyFile) && !p.drained {
		if err := p.drain(ctx, p.applying(ctx, p.monitor, holdfast.MemberStarting)); err != nil {
			return 0, err
		}
	}
	own, err := p.log(ctx)
	if err != nil {
		return 0, err
	}
	if timeline = p.orders.Timeline; p.orders.SystemID == "" {
		timeline = max(own.Position.Timeline, 1)
	} else if has := own.Position.Timeline; has > timeline || has < timeline && !p.orders.Promote {
		return 0, driver.Fatal(fmt.Errorf("its volume holds the database on timeline %d, not %d", has, timeline))
	} else if has < timeline && p.Exists(resetFile) {
		if err := p.restartLog(ctx, timeline); err != nil {
			return 0, err
		}
	}
	if err := p.Data.Remove(standbyFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, driver.Fatal(err)
	}
	if err := p.SyncDir("."); err != nil {
		return 0, driver.Fatal(err)
	}
	p.leading, p.drained, p.logged = true, false, transactions{}
	if err := p.exec(ctx, "STOP REPLICA", "RESET REPLICA ALL", "SET GLOBAL rpl_semi_sync_source_enabled = ON"); err != nil {
		return 0, err
	}
	if err := p.promote(ctx, timeline); err != nil {
		return 0, err
	}
	return timeline, p.dropAccounts(ctx, nil) // their password may be that of an earlier record
}

// admit makes the members of Sync the only standbys that can acknowledge a commit.
func (p *primary) admit(ctx context.Context, s *source) error {
	if len(p.orders.Sync) == 0 { // first, because commits that wait may hold locks that the other statements need
		if err := p.exec(ctx, "SET GLOBAL rpl_semi_sync_source_enabled = OFF"); err != nil {
			return err
		}
	}
	if err := p.checkWritable(ctx); err != nil {
		return err
	}
	if err := p.createAccounts(ctx, s.timeline); err != nil {
		return err
	}
	if err := p.exec(ctx, fmt.Sprint("SET GLOBAL rpl_semi_sync_source_enabled = ", len(p.orders.Sync) > 0)); err != nil {
		return err
	}
	s.update(func() { s.admitted, s.sync = true, p.orders.Sync })
	return p.dropAccounts(ctx, p.accounts(s.timeline))
}

// checkWritable lets the manager write again if a client has forbidden it. That clients cannot write may be intended.
func (p *primary) checkWritable(ctx context.Context) error {
	values, err := p.show(ctx, "VARIABLES", "read_only", "super_read_only")
	if err != nil {
		return err
	}
	warning := ""
	if p.opened && values["read_only"] != "OFF" {
		warning = "clients cannot write until SET GLOBAL read_only = OFF, or until the next failover"
	}
	if p.SetWarning("read-only", warning); values["super_read_only"] != "ON" {
		return nil
	}
	p.noteUndone("super_read_only")
	return p.exec(ctx, "SET GLOBAL super_read_only = OFF")
}

// barrier commits a transaction that changes nothing. Once it has, a synchronous standby has the whole log before it. It is
// safe for concurrent use.
func (p *primary) barrier(ctx context.Context, timeline uint32) error {
	db, err := p.connect("tcp", p.address()) // a new session has the primary's server ID
	if err != nil {
		return err
	}
	defer db.Close()
	_, err = db.ExecContext(ctx, p.script(slices.Concat([]string{"SET sql_log_bin = 1"}, p.mark(timeline), []string{"DROP VIEW IF EXISTS mysql.holdfast_barrier"})...))
	return err
}

// watch confirms the orders' Sync, and then monitors the server until ctx is done.
func (p *primary) watch(ctx context.Context, s *source) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var passed chan error // nil until the barrier is sent
	confirmed := false
	for begun := time.Now(); ; {
		standbys, err := p.check(ctx, s)
		if err != nil {
			return err
		}
		if passed == nil && (standbys > 0 || len(p.orders.Sync) == 0) { // without a standby it would wait, and block the clone of one
			passed = make(chan error, 1)
			go func() { passed <- p.barrier(ctx, s.timeline) }()
		}
		wait := driver.Backoff(begun)
		if confirmed {
			wait, p.failing = driver.SlowPoll, time.Time{}
			p.Report(p.monitor, holdfast.MemberStatus{
				State: holdfast.MemberPrimary, SystemID: p.systemID(), Version: p.version,
				Position: holdfast.DatabasePosition{Timeline: s.timeline}, Lag: s.lag(), Detail: s.detail(),
			})
		} else if !p.opened && len(p.orders.Sync) > 0 {
			p.Report(p.monitor, holdfast.MemberStatus{State: holdfast.MemberStarting, Detail: "waiting for a synchronous standby"})
		}
		select {
		case err = <-passed:
			if confirmed = true; err == nil {
				err = p.confirm(ctx)
			}
		case <-ctx.Done():
			err = ctx.Err()
		case <-p.Server.Done:
			err = p.Alive()
		case <-time.After(wait):
		}
		if err != nil {
			return err
		}
	}
}

// confirm opens the server to clients after the barrier.
func (p *primary) confirm(ctx context.Context) error {
	if p.opened {
		return nil
	}
	if p.Exists(resetFile) { // the log now has its timeline
		if err := errors.Join(p.Data.Remove(resetFile), p.SyncDir(".")); err != nil {
			return driver.Fatal(err)
		}
	}
	if err := p.open(ctx); err != nil {
		return err
	}
	p.opened = true
	return nil
}

const (
	// isolatedAfter is how long all synchronous standbys may be silent before they count as lost.
	isolatedAfter = 5 * driver.SlowPoll
	// restartAfter is how long waiting commits may block a clone.
	restartAfter = 5 * time.Second
)

// check returns the number of connected synchronous standbys, or a fatal error if the server must not continue.
func (p *primary) check(ctx context.Context, s *source) (standbys uint64, _ error) {
	if err := p.checkLog(ctx, s); err != nil {
		return 0, err
	}
	const prefix = "rpl_semi_sync_source_"
	status, err := p.show(ctx, "STATUS", prefix+"status", prefix+"clients", prefix+"wait_sessions", prefix+"yes_tx")
	if err != nil {
		return 0, err
	}
	standbys, synchronous := driver.Number(status[prefix+"clients"]), len(p.orders.Sync) > 0
	stalled := s.noteCommits(status[prefix+"wait_sessions"] != "0", status[prefix+"yes_tx"])
	switch {
	case synchronous && status[prefix+"status"] != "ON":
		// A failover would lose those commits. The next attempt's barrier waits until a standby has them.
		p.noteUndone(prefix + "enabled")
		return 0, errors.Join(errors.New("semi-synchronous replication was turned off, so the last commits may be on no standby"),
			p.enforce(ctx), p.exec(ctx, "SET GLOBAL rpl_semi_sync_source_enabled = OFF", "SET GLOBAL rpl_semi_sync_source_enabled = ON"))
	case synchronous && p.opened && s.silence() > isolatedAfter && !p.monitor.Leased():
		return 0, driver.ErrFenced
	case stalled > restartAfter && s.cloners.Load() > 0:
		return 0, driver.Fatal(errors.New("restarting, because commits that wait for a standby prevent the clone of one"))
	case stalled > 3*restartAfter && standbys == 0 && s.silence() < isolatedAfter: // as when they occupy all connections
		return 0, driver.Fatal(errors.New("restarting, because commits wait for a standby that cannot connect"))
	case stalled == 0 && p.MaintenanceDue():
		return standbys, p.repair(ctx, s)
	}
	return standbys, nil
}

// repair does the primary's periodic work.
func (p *primary) repair(ctx context.Context, s *source) error {
	p.checkSchema(ctx, s)
	if err := p.checkWritable(ctx); err != nil {
		return err
	}
	if err := p.maintain(ctx, len(p.orders.Sync) > 0); err != nil {
		return err
	}
	if err := p.createAccounts(ctx, s.timeline); err != nil || !p.opened {
		return err
	}
	return p.upkeep(ctx)
}

// checkSchema warns of tables that would prevent a clone, while the user can still convert them, and of scheduled events that
// a failover has disabled.
func (p *primary) checkSchema(ctx context.Context, s *source) {
	if time.Since(s.schemaChecked) < 5*time.Minute {
		return
	}
	s.schemaChecked = time.Now()
	ctx, cancel := context.WithTimeout(ctx, time.Second) // there may be many tables
	defer cancel()
	if events, err := p.query(ctx, "SELECT event_schema AS db, event_name AS name FROM information_schema.events WHERE status LIKE '%SIDE_DISABLED' LIMIT 1"); len(events) > 0 {
		p.SetWarning("events", fmt.Sprintf("scheduled events such as %s.%s are disabled on this former standby: enable them with ALTER EVENT", events[0]["db"], events[0]["name"]))
	} else if err == nil {
		p.SetWarning("events", "")
	}
	if warning, err := p.uncopyable(ctx); err == nil {
		p.SetWarning("tables", warning)
	}
}
