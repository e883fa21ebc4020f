package mysql

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// create initializes a database in an empty data directory, or adopts the one that is there.
func (e *Engine) create(ctx context.Context, m database.Monitor) error {
	if e.State.Step == driver.Creating { // no client has seen it, and its init scripts may be incomplete
		if err := e.EmptyData(); err != nil {
			return err
		}
	}
	if e.Exists(standbyFile) {
		return errors.New("the volume on this node holds a standby's copy, which may be outdated: deploy on the node of the last primary, or delete " + standbyFile + " to use this copy")
	}
	if !e.Exists(systemDB) {
		e.Report(m, holdfast.MemberStatus{State: holdfast.MemberStarting, Detail: "creating the database"})
		if err := e.initialize(ctx); err != nil {
			return fmt.Errorf("create the database: %w", err)
		}
	} else if slices.ContainsFunc(e.Env, func(entry string) bool { return strings.HasPrefix(entry, "MARIADB_AUTO_UPGRADE=") }) {
		var args []string
		if len(e.logFiles(binaryLog)) > 0 { // crash recovery may need it
			args = []string{"--log-bin=" + binaryLog}
		}
		if err := e.runEntrypoint(ctx, args...); err != nil { // its upgrade does not work with Holdfast's other arguments
			return err
		}
	}
	if e.systemID() == "" {
		if err := e.WriteData(idFile, rand.Text()); err != nil {
			return err
		}
	}
	return e.Save(driver.State{})
}

// initialize lets the entrypoint create the database and run the init scripts.
func (e *Engine) initialize(ctx context.Context) error {
	if err := e.RequireEmpty(); err != nil {
		return err
	}
	if err := e.Advance(driver.Creating); err != nil {
		return err
	}
	return e.runEntrypoint(ctx)
}

// runEntrypoint runs the server with the user's arguments and args, out of the clients' reach, until it is ready. It then stops it.
func (e *Engine) runEntrypoint(ctx context.Context, args ...string) error {
	if err := e.StartServer(e.Env, append(args, "--bind-address="+driver.Loopback)...); err != nil {
		return err
	}
	defer e.shutDown(ctx)
	for begun := time.Now(); !e.greets(ctx); { // the entrypoint's temporary server does not listen on TCP
		if err := e.Sleep(ctx, driver.Backoff(begun)); err != nil {
			return err
		}
	}
	return nil
}

// greets reports whether the server answers a connection.
func (e *Engine) greets(ctx context.Context) bool {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", e.address())
	if err != nil {
		return false
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(time.Second)) // the read would fail too
	n, _ := conn.Read(make([]byte, 1))
	return n > 0
}

// start starts the server read-only unless it runs, and waits for its crash recovery, however long that takes.
func (e *Engine) start(ctx context.Context) error {
	if e.Server == nil {
		args, err := e.beforeStart()
		if err == nil {
			err = e.StartServer(e.Env, append(args, e.fixedArgs()...)...)
		}
		if err != nil {
			return driver.Fatal(err)
		}
	}
	for begun := time.Now(); !e.started; {
		_, err := e.fetch(ctx, "SELECT 1")
		if isLockedOut(err) {
			return driver.Fatal(fmt.Errorf("the server refuses account %s, which Holdfast needs: %w", database.Account, err))
		}
		if err == nil {
			break
		}
		if err := e.Sleep(ctx, min(driver.Backoff(begun), 10*driver.FastPoll)); err != nil {
			return err
		}
	}
	if !e.started {
		// MySQL's SET PERSIST outranks the arguments.
		if err := errors.Join(e.exec(ctx, "SET GLOBAL read_only = ON", "SET GLOBAL rpl_semi_sync_source_enabled = OFF"), e.enforce(ctx)); err != nil {
			return err
		}
		e.described = map[string]string{}
		if err := e.remember(ctx, database.Account); err != nil {
			return err
		}
		e.started = true
	}
	if e.State.Pending == 0 {
		return nil
	}
	if err := e.finishClone(ctx); err != nil {
		return err
	}
	return driver.Fatal(e.Save(driver.State{Rebuilds: e.State.Rebuilds}))
}

// freezeTimeout limits a primary's wait for its commits in progress. They need a standby, which may be gone.
const freezeTimeout = 3 * time.Second

// Demote implements database.Engine. It makes the server read-only, or else kills it. A normal shutdown would not do, because
// it lets commits that wait for a standby succeed.
func (e *Engine) Demote(ctx context.Context) { e.stepDown(ctx, false) }

// stepDown is Demote; see flavor.freeze for final.
func (e *Engine) stepDown(ctx context.Context, final bool) {
	if !e.leading {
		return
	}
	if s := e.source.Load(); s != nil {
		s.end() // a copy holds locks
	}
	defer e.endSource() // last, so that the standbys keep acknowledging
	ctx, cancel := context.WithTimeout(ctx, freezeTimeout)
	defer cancel()
	err := errors.New("it does not respond")
	if !e.suspect {
		err = e.freeze(ctx, final)
	}
	if e.leading, e.opened = false, false; err != nil {
		e.Log.Warn("killing the server, which cannot be made read-only", "err", err)
		e.kill()
	}
}

// Stop implements database.Engine.
func (e *Engine) Stop(ctx context.Context) {
	responsive := e.leading && !e.suspect // a failover must not wait for the recovery of a server that hangs
	if e.shutDown(ctx) && responsive && ctx.Err() == nil {
		e.Log.Warn("running crash recovery; until that has finished, the data can start only as a replicated database")
		if err := e.recoverFromKill(ctx); err != nil {
			e.Log.Warn("crash recovery failed", "err", err)
		}
	}
}

// shutDown stops the server, and reports whether it was a primary that had to be killed.
func (e *Engine) shutDown(ctx context.Context) (killed bool) {
	led := e.leading
	e.stepDown(ctx, true)
	killed = led && e.Server == nil
	for e.Server != nil && !e.Server.Exited() && !e.suspect && ctx.Err() == nil { // repeat, because the entrypoint may be between two programs
		_ = syscall.Kill(-e.Server.PID(), syscall.SIGTERM) // it may just have exited
		_ = e.Sleep(ctx, time.Second)                      // the loop checks why it ended
	}
	e.kill()
	return killed
}

// recoverFromKill runs crash recovery, and shuts the server down. The data may next run without Holdfast's arguments. That server
// would not find the binary log, which it needs to resolve the commits that were waiting for a standby.
func (e *Engine) recoverFromKill(ctx context.Context) error {
	args, err := e.beforeStart()
	if err != nil {
		return err
	}
	return e.runEntrypoint(ctx, slices.Concat(args, e.fixedArgs(), []string{"--loose-mysqlx=OFF"})...)
}

func (e *Engine) kill() {
	if e.endSource(); e.Server != nil {
		e.Server.Kill()
	}
	e.Server, e.serverState = nil, serverState{}
}
