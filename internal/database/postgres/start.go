package postgres

import (
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

const standbySignal = "standby.signal"

// create initializes a database in an empty data directory, or adopts the one that is there.
func (e *Engine) create(ctx context.Context, m database.Monitor) error {
	if e.state.Step == creating { // no client has seen it, and its init scripts may be incomplete
		if err := e.emptyData(); err != nil {
			return err
		}
	}
	version, err := e.data.ReadFile("PG_VERSION")
	switch found := strings.TrimSpace(string(version)); {
	case err != nil:
		e.report(m, holdfast.MemberStatus{State: holdfast.MemberStarting, Detail: "creating the database"})
		if err := e.initialize(ctx); err != nil {
			return err
		}
	case found != e.version:
		return errOtherVersion(found, e.version)
	case e.exists(standbySignal):
		return errors.New("the volume on this node holds a standby's copy, which may be outdated: deploy on the node of the last primary, or delete " + standbySignal + " to use this copy")
	}
	if wal, err := e.data.Lstat("pg_wal"); err == nil && !wal.IsDir() {
		return errors.New("pg_wal is a symbolic link, and replication needs it inside the data directory: move it there, and do not set POSTGRES_INITDB_WALDIR")
	}
	if err := e.createAccount(ctx); err != nil {
		return err
	}
	return e.save(state{})
}

// initialize lets the entrypoint create the database and run the init scripts, and then stops the server.
func (e *Engine) initialize(ctx context.Context) error {
	if err := e.requireEmpty(); err != nil {
		return err
	}
	if err := e.advance(creating); err != nil {
		return err
	}
	if err := e.startServer(append(slices.Clone(e.cfg.Env), "PGDATA="+e.cfg.DataDir), "-c", "listen_addresses="+loopback); err != nil {
		return err
	}
	defer e.Stop(ctx)
	for { // the entrypoint's temporary server does not listen on TCP
		if _, listens, status := e.lockFile(); listens != "" && status == "ready" {
			return nil
		}
		if err := errors.Join(e.alive(), pause.For(ctx, 2*fastPoll)); err != nil {
			return fmt.Errorf("create the database: %w", err)
		}
	}
}

func (e *Engine) requireEmpty() error {
	names, err := e.entries(".")
	if err == nil && len(names) > 0 {
		err = fmt.Errorf("%s holds no database, but is not empty (it has %s): set PGDATA to a subdirectory, or use another volume", e.cfg.DataDir, names[0])
	}
	return err
}

// createAccount creates the managers' role in single-user mode, which needs none of the user's credentials.
func (e *Engine) createAccount(ctx context.Context) error {
	if err := e.removeLock(); err != nil {
		return err
	}
	verifier, err := scramVerifier(e.cfg.Password) // statements can end up in logs and statistics
	if err != nil {
		return err
	}
	args := append([]string{"--single"}, e.args...)
	for _, setting := range []string{
		"exit_on_error=on", "synchronous_commit=local", "default_transaction_read_only=off",
	} {
		args = append(args, "-c", setting)
	}
	cmd := e.tool(ctx, "postgres", append(args, "postgres")...)
	cmd.Stdout = io.Discard
	cmd.Stdin = strings.NewReader(fmt.Sprintf("DO $$ BEGIN CREATE ROLE %[1]s; EXCEPTION WHEN duplicate_object THEN NULL; END $$\n"+
		"ALTER ROLE %[1]s LOGIN SUPERUSER REPLICATION PASSWORD %s\n", account, quote(verifier)))
	if err := e.runTool(cmd, func(string) {}); err != nil {
		return fmt.Errorf("create role %s: %w", account, err)
	}
	return nil
}

// scramVerifier returns a password as PostgreSQL stores it (RFC 5803).
func scramVerifier(password string) (string, error) {
	const iterations = 4096
	salt := []byte(rand.Text())
	salted, err := pbkdf2.Key(sha256.New, password, salt, iterations, sha256.Size)
	key := func(name string) []byte {
		mac := hmac.New(sha256.New, salted)
		mac.Write([]byte(name))
		return mac.Sum(nil)
	}
	stored, encode := sha256.Sum256(key("Client Key")), base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", iterations, encode(salt), encode(stored[:]), encode(key("Server Key"))), err
}

// start starts the server with e.conninfo and e.sync unless it runs, and waits until it accepts connections. It starts a standby
// if the data directory says so.
func (e *Engine) start(ctx context.Context) error {
	if e.server != nil {
		return e.awaitConnection(ctx)
	}
	if err := e.readUserSettings(ctx); err != nil {
		return fatal{err}
	}
	e.standby, e.user.hbaChanged = e.exists(standbySignal), time.Time{}
	if _, err := e.writeHBA(ctx); err != nil {
		return fatal{err}
	}
	if err := errors.Join(e.writeConfig(), e.removePlaceholders()); err != nil {
		return fatal{err}
	}
	if err := e.startServer(e.serverEnv(), e.fixedArgs()...); err != nil {
		return fatal{err}
	}
	failed := e.awaitConnection(ctx)
	if !e.standby || !e.server.exited() {
		return failed
	}
	raised, err := e.raisedLimits(ctx)
	if err != nil || len(raised) == 0 {
		return failed
	}
	if err := e.startServer(e.serverEnv(), append(e.fixedArgs(), raised...)...); err != nil {
		return fatal{err}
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
		if err := e.alive(); err != nil {
			return err
		}
		if _, _, status := e.lockFile(); status == "ready" || status == "standby" { // earlier attempts would clutter the log
			_, err := e.session(ctx)
			if refusal := (*pgconn.PgError)(nil); errors.As(err, &refusal) && (refusal.Code == "3D000" || strings.HasPrefix(refusal.Code, "28")) {
				return fatal{fmt.Errorf("the server refuses role %s on database postgres, which Holdfast needs: %s", account, refusal.Message)}
			}
			if err == nil || isTimeout(err) {
				return err
			}
		}
		if err := pause.For(ctx, min(fastPoll+time.Since(begun)/20, slowPoll)); err != nil {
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
	if e.server != nil && !e.standby {
		e.stopNow()
	}
	e.sync = noCommits
	if e.server == nil {
		if err := e.writeData(standbySignal, ""); err != nil {
			return fatal{err}
		}
	}
	return e.start(ctx)
}

// retry repeats task until it succeeds, ctx is done, or it fails fatally. It reports each failure as the given state.
func (e *Engine) retry(ctx context.Context, m database.Monitor, state holdfast.MemberState, task func() error) error {
	for wait := fastPoll; ; wait = min(wait+wait/4, 15*time.Second) {
		begun := time.Now()
		err := task()
		if err == nil || ctx.Err() != nil || isFatal(err) {
			return err
		}
		if err := e.alive(); err != nil {
			return err
		}
		if isTimeout(err) && e.standby && isTimeout(e.ping(ctx)) {
			return errors.New("the server does not respond")
		}
		if time.Since(begun) > time.Minute {
			wait = fastPoll
		}
		st := holdfast.MemberStatus{State: state, Detail: err.Error()}
		if isTimeout(err) && state == holdfast.MemberStarting {
			st.State = holdfast.MemberUnresponsive
		}
		e.report(m, st)
		limit := time.Second
		if errors.As(err, new(expensive)) {
			wait, limit = max(2*wait, time.Second), 30*time.Second
		}
		if err := pause.For(ctx, min(wait, limit)); err != nil {
			return err
		}
	}
}

// expensive marks the failure of an attempt that burdens the primary, so that it is repeated less often.
type expensive struct{ error }

func (x expensive) Unwrap() error { return x.error }
