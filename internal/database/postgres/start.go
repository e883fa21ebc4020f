package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const standbySignal = "standby.signal"

// create initializes a database in an empty data directory, or adopts the one that is there.
func (e *Engine) create(ctx context.Context, m database.Monitor) error {
	if e.State.Step == driver.Creating { // no client has seen it, and its init scripts may be incomplete
		if err := e.EmptyData(); err != nil {
			return err
		}
	}
	version, err := e.Data.ReadFile("PG_VERSION")
	switch found := strings.TrimSpace(string(version)); {
	case err != nil:
		e.Report(m, holdfast.MemberStatus{State: holdfast.MemberStarting, Detail: "creating the database"})
		if err := e.initialize(ctx); err != nil {
			return err
		}
	case found != e.version:
		return e.CheckVersion(found, e.version)
	case e.Exists(standbySignal):
		return errors.New("the volume on this node holds a standby's copy, which may be outdated: deploy on the node of the last primary, or delete " + standbySignal + " to use this copy")
	case e.Exists(recoverySignal):
		e.Report(m, holdfast.MemberStatus{State: holdfast.MemberCatchingUp}) // a rollout waits for this state without a limit
		if err := e.runUntilReady(ctx, e.serverEnv(), "-c", "hot_standby=off"); err != nil {
			return fmt.Errorf("replay the restored backup: %w", err)
		}
	}
	if wal, err := e.Data.Lstat("pg_wal"); err == nil && !wal.IsDir() {
		return errors.New("pg_wal is a symbolic link, and replication needs it inside the data directory: move it there, and do not set POSTGRES_INITDB_WALDIR")
	}
	if err := e.readUserSettings(ctx); err != nil { // single-user mode needs the configuration file too
		return err
	}
	if err := e.createAccount(ctx); err != nil {
		return err
	}
	if err := e.unmarkStandby(); err != nil {
		return err
	}
	return e.Save(driver.State{})
}

// initialize lets the entrypoint create the database and run the init scripts, and then stops the server.
func (e *Engine) initialize(ctx context.Context) error {
	if err := e.RequireEmpty(); err != nil {
		return err
	}
	if err := e.Advance(driver.Creating); err != nil {
		return err
	}
	if err := e.runUntilReady(ctx, append(slices.Clone(e.Env), "PGDATA="+e.DataDir)); err != nil {
		return fmt.Errorf("create the database: %w", err)
	}
	return nil
}

// runUntilReady runs the server out of the clients' reach until it accepts connections, and then stops it.
func (e *Engine) runUntilReady(ctx context.Context, env []string, args ...string) error {
	if err := e.startServer(env, append(args, "-c", "listen_addresses="+driver.Loopback)...); err != nil {
		return err
	}
	defer e.Stop(ctx)
	for { // the entrypoint's temporary server does not listen on TCP
		if _, listens, status := e.lockFile(); listens != "" && status == "ready" {
			return nil
		}
		if err := e.Sleep(ctx, 2*driver.FastPoll); err != nil {
			return err
		}
	}
}

// start starts the server with e.conninfo and e.sync unless it runs, and waits until it accepts connections. It starts a standby
// if the data directory says so.
func (e *Engine) start(ctx context.Context) error {
	if e.Server != nil {
		return e.awaitConnection(ctx)
	}
	if err := e.readUserSettings(ctx); err != nil {
		return driver.Fatal(err)
	}
	e.standby, e.user.hbaChanged = e.Exists(standbySignal), time.Time{}
	if _, err := e.writeHBA(ctx); err != nil {
		return driver.Fatal(err)
	}
	if err := errors.Join(e.writeConfig(), e.removePlaceholders()); err != nil {
		return driver.Fatal(err)
	}
	if err := e.startServer(e.serverEnv(), e.fixedArgs()...); err != nil {
		return driver.Fatal(err)
	}
	failed := e.awaitConnection(ctx)
	if !e.standby || !e.Server.Exited() {
		return failed
	}
	raised, err := e.raisedLimits(ctx)
	if err != nil || len(raised) == 0 {
		return failed
	}
	if err := e.startServer(e.serverEnv(), append(e.fixedArgs(), raised...)...); err != nil {
		return driver.Fatal(err)
	}
	return e.awaitConnection(ctx)
}

// stallTimeout is how long a standby's recovery may stay in one log segment before it accepts connections.
const stallTimeout = 2 * time.Minute

// awaitConnection waits for as long as the server's recovery makes progress.
func (e *Engine) awaitConnection(ctx context.Context) error {
	segment, moved := "", time.Now()
	for begun := time.Now(); ; {
		if time.Since(begun) > time.Second {
			if now := replayedSegment(); now != segment || now == "" {
				segment, moved = now, time.Now()
			}
		}
		if e.stalled = e.standby && time.Since(moved) > stallTimeout; e.stalled {
			return errors.New("recovery is stuck in log segment " + segment)
		}
		if err := e.Alive(); err != nil {
			return err
		}
		if _, _, status := e.lockFile(); status == "ready" || status == "standby" { // earlier attempts would clutter the log
			_, err := e.session(ctx)
			if isRefusal(err) {
				return driver.Fatal(fmt.Errorf("the server refuses role %s and all other known superusers: %w", account, err))
			}
			if err == nil && len(e.superusers) == 0 { // the account may be damaged before its first check
				return e.rememberSuperusers(ctx)
			}
			if err == nil || driver.IsTimeout(err) {
				return err
			}
		}
		if err := pause.For(ctx, driver.Backoff(begun)); err != nil {
			return err
		}
	}
}

var startupTitle = regexp.MustCompile(`^postgres: .*startup .*([0-9A-F]{24})`)

// replayedSegment returns the log segment in the startup process's title, or "".
func replayedSegment() string {
	paths, _ := filepath.Glob("/proc/[0-9]*/cmdline") // the pattern is valid
	for _, path := range paths {
		title, _ := os.ReadFile(path) // the process may have exited
		if found := startupTitle.FindSubmatch(title); found != nil {
			return string(found[1])
		}
	}
	return ""
}

// startStandby makes sure that the server runs in recovery. A running primary is stopped at once, with its connections.
func (e *Engine) startStandby(ctx context.Context) error {
	if e.Server != nil && !e.standby {
		e.stopNow()
	}
	if e.promotedByHand() {
		return errPromotedByHand
	}
	e.sync = noCommits
	if e.Server == nil {
		for _, name := range []string{standbySignal, standbyMarker} { // in this order
			if err := e.WriteData(name, ""); err != nil {
				return driver.Fatal(err)
			}
		}
	}
	return e.start(ctx)
}

// retry is Retry, except that it gives up on a standby that hangs.
func (e *Engine) retry(ctx context.Context, m database.Monitor, state holdfast.MemberState, task func() error) error {
	return e.Retry(ctx, m, state, func() error {
		err := task()
		if driver.IsTimeout(err) && e.standby && driver.IsTimeout(e.ping(ctx)) {
			return driver.Fatal(errors.New("the server does not respond"))
		}
		return err
	})
}
