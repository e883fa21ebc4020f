package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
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
		e.stopNow()
		return e.ReportEmpty(ctx, m)
	}
	if !e.usable() {
		if err := e.create(ctx, m); err != nil {
			return err
		}
	}
	if !o.Promote && e.Exists(standbySignal) {
		return errors.New("its volume holds a standby's copy, and no promotion was ordered")
	}
	e.conninfo, e.sync = "", syncSetting(o.Sync)
	e.unsynced = e.unsynced || e.sync == ""
	p := &primary{Engine: e, orders: o, monitor: m, replies: map[string]string{}}
	return e.retry(ctx, m, holdfast.MemberStarting, func() error { return p.run(ctx) })
}

// primary is the task of Lead.
type primary struct {
	*Engine
	orders  database.Orders
	monitor database.Monitor

	replies  map[string]string  // the time of each synchronous standby's last reply, by its own clock
	silent   int                // consecutive slow polls without a new reply
	silences map[string]silence // by the process ID of a WAL sender
}

func (p *primary) run(ctx context.Context) error {
	if err := p.start(ctx); err != nil {
		return err
	}
	if err := p.configure(ctx); err != nil {
		return err
	}
	if p.standby {
		if err := p.promote(ctx); err != nil {
			return err
		}
	}
	self, err := identify(ctx, p.local)
	if err != nil {
		return err
	}
	if o := p.orders; o.SystemID != "" && (self.systemID != o.SystemID || self.timeline != o.Timeline) {
		return driver.Fatal(fmt.Errorf("its volume holds database %s on timeline %d, not %s on timeline %d", self.systemID, self.timeline, o.SystemID, o.Timeline))
	}
	if err := p.settle(ctx); err != nil {
		return err
	}
	return p.watch(ctx, self)
}

// promote ends recovery on the ordered timeline.
func (p *primary) promote(ctx context.Context) error {
	if err := p.reserveTimelines(p.orders.Timeline); err != nil {
		return driver.Fatal(err)
	}
	if err := p.unmarkStandby(); err != nil {
		return driver.Fatal(err)
	}
	p.standby = false                // from here on it may be writable
	ctx = context.WithoutCancel(ctx) // the next orders must not find it half promoted
	if _, err := p.query(ctx, "SELECT pg_promote(false)"); err != nil {
		return driver.Fatal(fmt.Errorf("promote: %w", err))
	}
	for {
		rows, err := p.query(ctx, "SELECT pg_is_in_recovery()")
		if err != nil {
			return driver.Fatal(fmt.Errorf("promote: %w", err))
		}
		if rows[0][0] == "f" {
			return nil
		}
		time.Sleep(driver.FastPoll / 2)
	}
}

// settle waits until all server processes have been told of the new synchronous_standby_names.
func (p *primary) settle(ctx context.Context) error {
	if err := p.ping(ctx); err != nil {
		return err
	}
	// Commits start to wait once the checkpointer has read the setting, which it does before its next checkpoint.
	if p.unsynced && p.sync != "" || p.orders.Checkpoint {
		if err := checkpoint(ctx, p.local); err != nil {
			return err
		}
		p.unsynced = p.sync == ""
	}
	return nil
}

// walSender is a row of pg_stat_replication.
type walSender struct {
	node              string // "" if the client is no member
	synchronous       bool
	flushed, replayed uint64
	pid, replied      string
	timeout           time.Duration // without a reply, after which it should exit; 0 for none
}

// senders returns the connected standbys, and the end of the flushed log after they were listed.
func (p *primary) senders(ctx context.Context) (all []walSender, flushed uint64, _ error) {
	rows, err := p.query(ctx, `SELECT application_name, sync_priority > 0, flush_lsn, replay_lsn, reply_time, pid,
		CASE WHEN state IN ('catchup', 'streaming') THEN ceil(extract(epoch FROM current_setting('wal_sender_timeout')::interval)) ELSE 0 END
		FROM pg_stat_replication`)
	if err != nil {
		return nil, 0, err
	}
	for _, row := range rows {
		s := walSender{synchronous: row[1] == "t", flushed: parseLSN(row[2]), replayed: parseLSN(row[3]), replied: row[4], pid: row[5]}
		s.timeout = time.Duration(driver.Number(row[6])) * time.Second
		if node, ok := strings.CutPrefix(row[0], memberName("")); ok {
			s.node = node
		}
		all = append(all, s)
	}
	if rows, err = p.query(ctx, "SELECT pg_current_wal_flush_lsn()"); err != nil {
		return nil, 0, err
	}
	return all, parseLSN(rows[0][0]), nil
}

// watch confirms the orders' Sync, and then monitors the server until ctx is done.
func (p *primary) watch(ctx context.Context, self identity) error {
	inSync := func(s walSender) bool { return slices.Contains(p.orders.Sync, s.node) }
	confirmed := len(p.orders.Sync) == 0
	var needed uint64 // the end of the log once no other standby could acknowledge commits
	var lastSlow time.Time
	for begun := time.Now(); ; {
		senders, flushed, err := p.senders(ctx)
		if err != nil {
			return err
		}
		if needed == 0 && !slices.ContainsFunc(senders, func(s walSender) bool { return s.synchronous && !inSync(s) }) {
			needed = flushed
		}
		confirmed = confirmed || needed != 0 && slices.ContainsFunc(senders, func(s walSender) bool { return inSync(s) && s.flushed >= needed })
		wait := driver.SlowPoll
		if confirmed {
			p.served = true
			p.Report(p.monitor, p.status(self, senders, flushed))
		} else if wait = driver.Backoff(begun); !p.served {
			p.Report(p.monitor, holdfast.MemberStatus{State: holdfast.MemberStarting, Detail: "waiting for a synchronous standby"})
		}
		if time.Since(lastSlow) >= driver.SlowPoll {
			lastSlow = time.Now()
			if err := errors.Join(p.checkIsolation(senders), p.checkSenders(ctx, senders), p.maintain(ctx)); err != nil {
				return err
			}
		}
		if err := p.Sleep(ctx, wait); err != nil {
			return err
		}
	}
}

func (p *primary) status(self identity, senders []walSender, flushed uint64) holdfast.MemberStatus {
	st := holdfast.MemberStatus{
		State: holdfast.MemberPrimary, SystemID: self.systemID, Version: p.version,
		Position: holdfast.DatabasePosition{Timeline: self.timeline}, Lag: map[string]int64{},
	}
	for _, s := range senders {
		if s.node != "" && s.replayed != 0 {
			st.Lag[s.node] = int64(flushed - min(s.replayed, flushed))
		}
	}
	return st
}

// isolatedAfter is the number of slow polls without a reply after which the standbys count as lost. They reply every second.
const isolatedAfter = 5

// checkIsolation fails a primary that may have been replaced: its node has no lease, and no synchronous standby replies. One
// that replies is not sealed, which proves that there is no successor.
func (p *primary) checkIsolation(senders []walSender) error {
	p.silent++
	for _, s := range senders {
		if slices.Contains(p.orders.Sync, s.node) && p.replies[s.node] != s.replied {
			p.replies[s.node], p.silent = s.replied, 0
		}
	}
	if p.served && len(p.orders.Sync) > 0 && p.silent >= isolatedAfter && !p.monitor.Leased() {
		return driver.ErrFenced
	}
	return nil
}

// checkSenders terminates a WAL sender that has outlived its timeout, because it holds its standby's replication slot. If the process
// does not exit, it is stuck, and the primary fails: killing it would restart the server.
func (p *primary) checkSenders(ctx context.Context, senders []walSender) error {
	before := p.silences
	p.silences = map[string]silence{}
	for _, s := range senders {
		if s.timeout == 0 || s.replied == "" || !slices.Contains(p.orders.Members, s.node) {
			continue
		}
		quiet := before[s.pid]
		if quiet.replied != s.replied {
			quiet = silence{replied: s.replied}
		}
		if quiet.length += driver.SlowPoll; quiet.length > s.timeout {
			if _, err := p.query(ctx, "SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE pid = "+s.pid); err != nil {
				return err
			}
			quiet.terminated += driver.SlowPoll
		}
		if p.silences[s.pid] = quiet; quiet.terminated > stuckAfter {
			return driver.Fatal(fmt.Errorf("its WAL sender, process %s, is stuck", s.pid))
		}
	}
	return nil
}

// silence is the time since a WAL sender's last reply. It is counted in polls, so that a pause of the whole machine does not add to it.
type silence struct {
	replied    string
	length     time.Duration
	terminated time.Duration // since the process was first told to exit
}

// stuckAfter is how long a WAL sender may take to exit.
const stuckAfter = 10 * time.Second

// maintain checks the disk, the settings, the postmaster and the managers' role, and releases the log that was retained for former members.
func (p *primary) maintain(ctx context.Context) error {
	if !p.MaintenanceDue() {
		return nil
	}
	p.NoteSpace(p.Free())
	if _, err := p.enforce(ctx); err != nil {
		return err
	}
	keep := p.orders.Members
	if p.Backup != nil {
		keep = append(slices.Clone(keep), archiver)
	}
	if err := p.dropSlots(ctx, keep); err != nil {
		return err
	}
	err := p.checkAccount(ctx)
	if isRefusal(err) {
		if err = p.repairAccount(ctx); err == nil {
			p.Notice("role " + account + " could not log in to database postgres, and was repaired")
		}
	}
	if driver.IsTimeout(err) || ctx.Err() != nil {
		return err
	}
	if err != nil { // clients are still served, and the standbys report what it means for a failover
		p.SetWarning("account", "check role "+account+": "+reason(err))
		return p.ping(ctx)
	}
	p.SetWarning("account", "")
	return nil
}

// dropSlots drops Holdfast's unused replication slots, except those of the members in keep.
func (e *Engine) dropSlots(ctx context.Context, keep []string) error {
	names := []string{"''"}
	for _, node := range keep {
		names = append(names, quote(memberName(node)))
	}
	_, err := e.query(ctx, `SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
		WHERE slot_name ~ `+quote(slotName.String())+` AND slot_type = 'physical' AND NOT active AND slot_name NOT IN (`+strings.Join(names, ", ")+")")
	return err
}
