package mysql

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// brokenError says why a standby cannot continue without a new clone.
type brokenError string

func (b brokenError) Error() string { return string(b) }

func isBroken(err error) bool { return errors.As(err, new(brokenError)) }

// applierFailure returns a brokenError if the replication status st shows a transaction that could not be applied.
func applierFailure(st row) error {
	if st["replica_sql_running"] == "Yes" || driver.Number(st["last_sql_errno"]) == 0 {
		return nil
	}
	return brokenError("a transaction cannot be applied: error " + st["last_sql_errno"]) // the message, in the log, may quote data
}

// Seal implements database.Engine.
func (e *Engine) Seal(ctx context.Context, o database.Orders, m database.Monitor) error {
	if err := e.prepare(ctx, o); err != nil {
		return err
	}
	if !e.usable() {
		return e.ReportEmpty(ctx, m)
	}
	return e.retry(ctx, m, holdfast.MemberStarting, func() error {
		own, err := e.detach(ctx, e.applying(ctx, m, holdfast.MemberStarting))
		if isBroken(err) { // it may have acknowledged the transaction, so its position would understate its log
			e.Notice(err.Error())
			return e.ReportEmpty(ctx, m)
		}
		if err == nil {
			e.Report(m, holdfast.MemberStatus{State: holdfast.MemberSealed, Position: e.sealedAt(own)})
		}
		for err == nil {
			err = e.Sleep(ctx, driver.HangTimeout)
		}
		return err
	})
}

// retry is Retry for a server that is not the primary, and can therefore be restarted if it hangs, or
// refuses the manager.
func (e *Engine) retry(ctx context.Context, m database.Monitor, state holdfast.MemberState, task func() error) error {
	return e.Retry(ctx, m, state, func() error {
		err := task()
		if (driver.IsTimeout(err) || isLockedOut(err) && !driver.IsFatal(err)) && ctx.Err() == nil {
			e.Log.Warn("killing the server", "err", err)
			e.kill()
			return errors.New("restarting the server")
		}
		return err
	})
}

// corruption matches the errors of a server whose files are at fault, and not its options.
var corruption = regexp.MustCompile(`(?i)\[ERROR\].*InnoDB.*corrupt`)

// rowsChanged returns the number of rows that the server has changed, including those of unfinished transactions.
func (e *Engine) rowsChanged(ctx context.Context) (n uint64, _ error) {
	counters, err := e.show(ctx, "STATUS", "Handler_write", "Handler_update", "Handler_delete")
	for _, value := range counters {
		n += driver.Number(value)
	}
	return n, err
}

// applying returns a function for drain that reports its progress, once it has taken a second.
func (e *Engine) applying(ctx context.Context, m database.Monitor, state holdfast.MemberState) func() {
	var begun, reported time.Time
	var before uint64
	return func() {
		if time.Since(reported) < time.Second {
			return
		}
		rows, err := e.rowsChanged(ctx)
		if reported = time.Now(); err != nil { // drain's own queries fail too
			return
		}
		if begun.IsZero() {
			begun, before = reported, rows
			return
		}
		detail := fmt.Sprintf("applying its relay log: %d rows changed in %v", rows-min(before, rows), time.Since(begun).Round(time.Second))
		e.Report(m, holdfast.MemberStatus{State: state, Detail: detail})
	}
}

// detach makes the server a read-only standby that replicates from nobody and has applied its whole log. See drain for waiting.
func (e *Engine) detach(ctx context.Context, waiting func()) (transactions, error) {
	if e.Demote(context.WithoutCancel(ctx)); e.suspect {
		e.kill()
	}
	if !e.Exists(standbyFile) {
		if err := e.WriteData(standbyFile, ""); err != nil {
			return transactions{}, driver.Fatal(err)
		}
	}
	if err := e.start(ctx); err != nil {
		if e.Server != nil && e.Server.Exited() && e.Server.Printed(corruption) {
			e.kill()
			return transactions{}, brokenError("its crash recovery failed: " + err.Error())
		}
		return transactions{}, err
	}
	st, err := e.replication(ctx)
	if err == nil {
		err = e.checkFilters(st)
	}
	if err != nil {
		return transactions{}, err
	}
	if !e.drained {
		if err := e.drain(ctx, waiting); err != nil {
			return transactions{}, err
		}
		e.drained = true
	}
	if err := e.restrict(ctx); err != nil {
		return transactions{}, err
	}
	return e.standbyLog(ctx)
}

// upstream is how a standby's server connects to the primary's.
type upstream struct {
	address        netip.AddrPort
	user, password string
	synchronous    bool
	tls            bool
	resumed        bool // the server last replicated from this same primary
}

// changeSource returns the statements that point the server at u. options are those of the flavor.
func (u upstream) changeSource(options string) []string {
	return []string{
		"SET GLOBAL rpl_semi_sync_source_enabled = OFF", // not in Demote, because it can take a second
		fmt.Sprint("SET GLOBAL rpl_semi_sync_replica_enabled = ", u.synchronous),
		fmt.Sprintf("CHANGE REPLICATION SOURCE TO SOURCE_HOST = '%s', SOURCE_PORT = %d, SOURCE_USER = '%s', SOURCE_PASSWORD = '%s', "+
			"SOURCE_SSL = %d, SOURCE_CONNECT_RETRY = 1, SOURCE_HEARTBEAT_PERIOD = 0.25, %s",
			u.address.Addr(), u.address.Port(), u.user, u.password, map[bool]int{true: 1}[u.tls], options),
	}
}

// Follow implements database.Engine.
func (e *Engine) Follow(ctx context.Context, o database.Orders, m database.Monitor) error {
	if err := e.prepare(ctx, o); err != nil {
		return err
	}
	for _, topic := range []string{"events", "tables", "read-only"} { // only a primary checks these
		e.SetWarning(topic, "")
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

	broken   error // why the data must be replaced; nil if it need not
	attached bool  // the server has replicated from this primary
	caughtUp bool

	lastInterrupted time.Time
}

func (s *standby) progress(state holdfast.MemberState, detail string) {
	s.Report(s.monitor, holdfast.MemberStatus{State: state, Detail: detail, Position: holdfast.DatabasePosition{Timeline: s.orders.Timeline}})
}

// run keeps the server attached to the primary, and returns when it stops streaming.
func (s *standby) run(ctx context.Context) error {
	for s.caughtUp = false; ; {
		if s.broken != nil || !s.usable() || s.Exists(resetFile) || s.State.Rebuilds < s.orders.Rebuilds {
			if err := s.clone(ctx); err != nil {
				return err
			}
		}
		err := s.stream(ctx)
		if isBroken(err) {
			s.Log.Warn("this copy must be replaced", "reason", err)
			s.broken = err
			return driver.Expensive(err)
		}
		if err != nil {
			return err
		}
	}
}

func (s *standby) upstream(primary primaryState) upstream {
	node := asynchronous
	if primary.Synchronous {
		node = s.Node
	}
	return upstream{
		address: s.orders.Source, user: replicationAccount(s.orders.Timeline, node), password: s.password("replication"),
		synchronous: primary.Synchronous, tls: primary.TLS, resumed: s.attached,
	}
}

// stream attaches the server and monitors it. It returns nil if it must be attached again in another way.
func (s *standby) stream(ctx context.Context) error {
	own, err := s.detach(ctx, s.applying(ctx, s.monitor, holdfast.MemberCatchingUp))
	if err != nil {
		return err
	}
	primary, err := s.ask(ctx, nil)
	if err != nil {
		return err
	}
	if err := s.compare(ctx, own, own.All, primary.Log); err != nil {
		return err
	}
	s.drained = false
	if err := s.attach(ctx, s.upstream(primary)); err != nil {
		return err
	}
	s.attached = true
	return s.watch(ctx, primary)
}

// compare returns a brokenError unless the primary can continue the log own, which was read before the primary's.
// received also has the transactions in the relay log.
func (s *standby) compare(ctx context.Context, own transactions, received gtidSet, primary transactions) error {
	if !received.contains(primary.Purged) {
		return brokenError("the primary has transactions that are not in its binary log")
	}
	if primary.All.contains(own.Last) {
		return nil
	}
	var diverged []string
	for _, name := range slices.Backward(s.logFiles(binaryLog)) {
		diverged = append(diverged, name)
		before, err := s.logBefore(ctx, name)
		if err != nil || primary.All.contains(before) { // the file may have expired
			break
		}
	}
	if err := s.KeepDiverged(fmt.Sprintf("timeline-%d-to-%d", own.Position.Timeline, own.Position.Offset), diverged); err != nil {
		return err
	}
	return brokenError("it has transactions that the primary does not have")
}

// logBefore returns the last transactions before a file of the binary log.
func (e *Engine) logBefore(ctx context.Context, file string) (gtidSet, error) {
	events, err := e.query(ctx, "SHOW BINLOG EVENTS IN "+quote(file)+" LIMIT 3")
	for _, event := range events {
		switch event["event_type"] {
		case "Previous_gtids":
			return parseMySQLSet(event["info"]), nil
		case "Gtid_list":
			return mariadbTransactions(parseMariaDBList(strings.Trim(event["info"], "[]"))).Last, nil
		}
	}
	return nil, err
}

const (
	// caughtUpWithin is how far a standby may be behind when it first counts as caught up.
	caughtUpWithin = 2 * time.Second
	// reattachAfter is how long a standby may take to connect.
	reattachAfter = 3 * time.Second
)

// watch is the monitoring part of stream. attached is the primary's state when the server was attached.
func (s *standby) watch(ctx context.Context, attached primaryState) error {
	goal, goalSet := attached.Log.Position.Offset, time.Now()
	for begun, streamed := time.Now(), false; ; {
		st, err := s.replication(ctx)
		if err != nil {
			return err
		}
		if err := s.checkFilters(st); err != nil {
			return err
		}
		own, err := s.standbyLog(ctx)
		if err != nil {
			return err
		}
		// The primary reports transactions that it cannot send with one of these errors.
		if code := st["last_io_errno"]; code == "1236" || code == "13114" {
			return brokenError(st["last_io_error"])
		}
		if err := applierFailure(st); err != nil {
			return err
		}
		primary, err := s.ask(ctx, backlog(st))
		if err != nil {
			return err
		}
		if err := s.compare(ctx, own, parseMySQLSet(st["retrieved_gtid_set"]+","+st["executed_gtid_set"]), primary.Log); err != nil {
			return err
		}
		// A stalled primary waits for the acknowledgment of what this server received before it was attached.
		unacknowledged := primary.Synchronous && primary.Stalled && own.Position.Offset >= primary.Log.Position.Offset && time.Since(begun) > driver.SlowPoll
		if primary.Synchronous != attached.Synchronous || unacknowledged {
			return nil
		}
		streaming := st["replica_io_running"] == "Yes" && st["replica_sql_running"] == "Yes"
		if streamed = streamed || streaming; !streaming && (streamed || st["replica_io_running"] == "No" || time.Since(begun) > reattachAfter) {
			return s.interrupted(st["last_io_error"])
		}
		if streaming && !s.caughtUp && own.Position.Offset >= goal {
			s.caughtUp = time.Since(goalSet) < caughtUpWithin
			goal, goalSet = primary.Log.Position.Offset, time.Now()
		}
		s.NoteReplay(own.Position.Offset, own.Position.Offset < primary.Log.Position.Offset)
		if s.caughtUp {
			s.progress(holdfast.MemberStandby, "")
		} else if streaming {
			s.progress(holdfast.MemberCatchingUp, "")
		}
		if s.MaintenanceDue() {
			if err := errors.Join(s.maintain(ctx, true), s.restrict(ctx)); err != nil {
				return err
			}
			const acknowledges = "rpl_semi_sync_replica_enabled"
			if values, err := s.show(ctx, "VARIABLES", acknowledges); err != nil {
				return err
			} else if (values[acknowledges] == "ON") != attached.Synchronous {
				s.noteUndone(acknowledges)
				return nil
			}
		}
		if err := s.Sleep(ctx, driver.Backoff(begun)+4*driver.FastPoll); err != nil {
			return err
		}
	}
}

// interrupted returns the error for a stream that has ended, or nil if that is the first time in a while. The primary ends it
// whenever this member leaves Sync, however briefly, and reporting that would make it leave Sync again.
func (s *standby) interrupted(cause string) error {
	if time.Since(s.lastInterrupted) > 2*reattachAfter {
		s.lastInterrupted = time.Now()
		return nil
	}
	return errors.New(strings.TrimSuffix("not streaming from the primary: "+cause, ": "))
}

// backlog returns how many bytes a standby with the replication status st has received and not applied.
func backlog(st row) *int64 {
	received, applied := driver.Number(st["read_source_log_pos"]), driver.Number(st["exec_source_log_pos"])
	if st["source_log_file"] != st["relay_source_log_file"] {
		received, applied = driver.Number(st["relay_log_space"]), 0
	}
	return new(int64(received - min(applied, received)))
}

// clone replaces the data with a copy of the primary's. The old data is deleted only once the copy is complete,
// unless the disk has no room for both.
func (s *standby) clone(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, driver.HangTimeout)
	defer cancel()
	if s.shutDown(limited); !s.Replaceable(s.orders) && s.systemID() != s.orders.SystemID {
		return driver.ErrForeign("other data")
	}
	primary, err := s.ask(ctx, nil)
	if err != nil {
		return err
	}
	if s.usable() && !s.hasRoomForCopy() { // without a rewind, this member could never rejoin
		s.Log.Warn("deleting the old copy first, because the disk has no room for two")
		if err := s.Advance(driver.Rewinding); err != nil {
			return err
		}
	}
	if s.State.Step == driver.Rewinding {
		if err := s.EmptyData(); err != nil {
			return err
		}
	}
	s.progress(holdfast.MemberCloning, "copying the primary's data")
	if err := s.copyPrimary(ctx, primary); err != nil {
		return driver.Expensive(errors.Join(err, s.Data.RemoveAll(driver.CloneDir)))
	}
	s.broken, s.attached, s.filtered = nil, false, false
	return s.InstallClone(s.orders)
}

// copyPrimary fills driver.CloneDir.
func (s *standby) copyPrimary(ctx context.Context, primary primaryState) error {
	resp, err := s.call(ctx, clonePath, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	primary.Synchronous = false // the shared account outlasts changes of Sync
	err = s.receiveClone(ctx, s.upstream(primary), checkedBody{resp}, func(line string) { s.progress(holdfast.MemberCloning, line) })
	if failure := resp.Trailer.Get(errorTrailer); err != nil && failure != "" {
		return errors.New("on the primary: " + failure)
	}
	if err != nil {
		return err
	}
	return errors.Join(s.WriteData(filepath.Join(driver.CloneDir, idFile), s.orders.SystemID), s.WriteData(filepath.Join(driver.CloneDir, standbyFile), ""))
}

// checkedBody reads the response at clonePath, and fails at its end if the primary did.
type checkedBody struct{ *http.Response }

func (b checkedBody) Read(p []byte) (int, error) {
	n, err := b.Body.Read(p)
	if errors.Is(err, io.EOF) && b.Trailer.Get(errorTrailer) != "" {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}
