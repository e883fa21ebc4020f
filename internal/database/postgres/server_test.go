package postgres

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// entrypoint writes the configuration file, as that of Immich's image does.
const entrypoint = `#!/bin/sh
set -e
[ "$(id -u)" != 0 ] || exec setpriv --reuid postgres --regid postgres --clear-groups "$0" "$@"
printf "port = $PORT\nunix_socket_directories = ''\nshared_buffers = 8MB\n" >"$RUN/user.conf"
[ -s "$PGDATA/PG_VERSION" ] || initdb --no-sync --username admin --pwfile "$RUN/../password" --auth scram-sha-256
exec "$@"
`

// member runs an engine with a real server, as a manager would.
type member struct {
	t      *testing.T
	cfg    driver.Config
	port   uint16
	engine *Engine
	status atomic.Pointer[holdfast.MemberStatus]
	cancel func() // ends the task and waits for it
}

func (m *member) Report(st holdfast.MemberStatus) { m.status.Store(&st) }
func (m *member) Leased() bool                    { return true }

func newMember(t *testing.T, name string) *member {
	t.Helper()
	dir, err := os.MkdirTemp("", "postgres") // the server's user cannot enter t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	m := &member{t: t, port: testenv.Port(t), cancel: func() {}}
	run := filepath.Join(dir, "run")
	m.cfg = driver.Config{
		Config: database.Config{
			Engine: holdfast.Postgres, ID: "1", Node: strings.Repeat(name, 12), Password: "manager", DataDir: filepath.Join(dir, "data"),
			Command: []string{filepath.Join(dir, "entrypoint"), "postgres", "-c", "config_file=" + run + "/user.conf", "-c", "cluster_name=" + name},
		},
		StateDir: dir, RunDir: run, Output: t.Output(), Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
		Env: []string{"PATH=" + os.Getenv("PATH"), "RUN=" + run, fmt.Sprint("PORT=", m.port)},
	}
	m.cfg.Command = append(m.cfg.Command, "-c", "hba_file="+m.cfg.DataDir+"/pg_hba.conf")
	t.Cleanup(func() { m.crash(); os.RemoveAll(dir) })
	m.check(errors.Join(os.Chmod(dir, 0o755), os.WriteFile(m.cfg.Command[0], []byte(entrypoint), 0o755), os.WriteFile(dir+"/password", []byte("secret"), 0o644)))
	m.crash()
	return m
}

func (m *member) check(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

// crash stops the server at once, and prepares a new container.
func (m *member) crash() {
	if m.cancel(); m.engine != nil {
		m.engine.stopNow()
	}
	m.check(errors.Join(os.RemoveAll(m.cfg.RunDir), os.Mkdir(m.cfg.RunDir, 0o777), os.Chmod(m.cfg.RunDir, 0o777)))
	m.engine = New(m.cfg)
}

func (m *member) obey(task func(*Engine, context.Context, database.Orders, database.Monitor) error, o database.Orders) {
	m.cancel()
	m.Report(holdfast.MemberStatus{})
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	m.cancel = func() { cancel(); <-done }
	go func() {
		defer close(done)
		if err := task(m.engine, ctx, o, m); ctx.Err() == nil {
			m.Report(holdfast.MemberStatus{State: holdfast.MemberFailed, Detail: fmt.Sprint(err)})
		}
	}()
}

func (m *member) eventually(what string, holds func(holdfast.MemberStatus) bool) holdfast.MemberStatus {
	m.t.Helper()
	for begun := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		st := *m.status.Load()
		if holds(st) {
			return st
		}
		if st.State == holdfast.MemberFailed || time.Since(begun) > 2*time.Minute {
			m.t.Fatalf("waiting for %s on %s: %+v", what, m.cfg.Node, st)
		}
	}
}

func (m *member) await(state holdfast.MemberState) holdfast.MemberStatus {
	m.t.Helper()
	return m.eventually(string(state), func(st holdfast.MemberStatus) bool { return st.State == state && st.Risk == "" })
}

// try runs statements as the administrator, and returns the first value.
func (m *member) try(sql string) (string, error) {
	conn, err := pgconn.Connect(m.t.Context(), fmt.Sprintf("host=127.0.0.1 port=%d user=admin password=secret dbname=template1 sslmode=disable", m.port))
	if err != nil {
		return "", err
	}
	defer hangUp(conn)
	results, err := conn.Exec(m.t.Context(), sql).ReadAll()
	if err != nil || len(results[0].Rows) == 0 {
		return "", err
	}
	return string(results[0].Rows[0][0]), nil
}

func (m *member) sql(statements ...string) {
	m.t.Helper()
	for _, sql := range statements {
		_, err := m.try(sql)
		m.check(err)
	}
}

func (m *member) awaitValue(sql, want string) {
	m.t.Helper()
	m.eventually(sql+" = "+want, func(holdfast.MemberStatus) bool { got, _ := m.try(sql); return got == want })
}

// pair is a primary and its synchronous standby.
type pair struct {
	primary, standby *member
	orders           database.Orders
}

func newPair(t *testing.T) *pair {
	t.Helper()
	testenv.Root(t)
	dirs, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	t.Setenv("PATH", strings.Join(append(dirs, os.Getenv("PATH")), ":"))
	testenv.Program(t, "postgres")
	p := &pair{primary: newMember(t, "a"), standby: newMember(t, "b")}
	p.primary.obey((*Engine).Lead, p.orders)
	p.orders.SystemID, p.orders.Timeline = p.primary.await(holdfast.MemberPrimary).SystemID, 1
	p.run()
	p.primary.sql("CREATE TABLE t (n int)")
	return p
}

// run gives both members their orders, and waits until they have carried them out.
func (p *pair) run() {
	p.primary.t.Helper()
	p.orders.Sync, p.orders.Members = []string{p.standby.cfg.Node}, []string{p.standby.cfg.Node}
	p.orders.Source = netip.AddrPortFrom(netip.MustParseAddr(driver.Loopback), p.primary.port)
	p.primary.obey((*Engine).Lead, p.orders)
	p.standby.obey((*Engine).Follow, p.orders)
	p.primary.await(holdfast.MemberPrimary)
	p.standby.await(holdfast.MemberStandby)
}

// failOver lets the primary crash, and promotes the standby to timeline, or to the next one if that is 0.
func (p *pair) failOver(timeline uint32) {
	p.primary.t.Helper()
	p.primary.crash()
	p.standby.obey((*Engine).Seal, p.orders)
	p.standby.await(holdfast.MemberSealed)
	p.primary, p.standby, p.orders.Promote, p.orders.Timeline = p.standby, p.primary, true, cmp.Or(timeline, p.orders.Timeline+1)
	p.run()
}

// replicates checks that a commit becomes visible on the standby.
func (p *pair) replicates(n int) {
	p.primary.t.Helper()
	p.primary.sql(fmt.Sprintf("INSERT INTO t VALUES (%d)", n))
	p.standby.awaitValue("SELECT max(n) FROM t", fmt.Sprint(n))
}

func TestAdministratorCannotDisableFailover(t *testing.T) {
	p := newPair(t)
	for i, damage := range []string{
		"ALTER ROLE holdfast_manager PASSWORD 'from a dump'",
		"ALTER ROLE holdfast_manager NOSUPERUSER NOREPLICATION CONNECTION LIMIT 0 VALID UNTIL '2000-01-01'; ALTER ROLE holdfast_manager SET session_preload_libraries = none",
		"DROP ROLE holdfast_manager",
		"DROP DATABASE postgres WITH (FORCE)",
	} {
		t.Log(damage)
		p.primary.cancel() // it dies before it can repair anything
		p.primary.sql(damage)
		if i%2 == 0 {
			p.standby.crash()
		}
		p.failOver(0)
		p.replicates(i)
	}

	t.Log("the standby reports what the primary has yet to repair")
	p.primary.check(os.WriteFile(filepath.Join(p.primary.cfg.DataDir, hbaFile), []byte("no rule\n"), 0o600))
	p.primary.eventually("a warning", func(st holdfast.MemberStatus) bool { return strings.Contains(st.Warning, "is ignored") })
	p.primary.cancel()
	p.primary.engine.disconnect()
	p.primary.sql("ALTER ROLE holdfast_manager NOLOGIN")
	p.standby.eventually("a risk", func(st holdfast.MemberStatus) bool { return strings.Contains(st.Risk, "cannot log in") })
	p.primary.obey((*Engine).Lead, p.orders)
	p.standby.await(holdfast.MemberStandby)
	p.standby.awaitValue("SELECT count(*) FROM pg_hba_file_rules WHERE auth_method = 'trust'", "0")

	p.primary.sql("ALTER SYSTEM SET wal_level = minimal", "ALTER SYSTEM SET max_wal_senders = 0")
	p.standby.sql("ALTER SYSTEM SET primary_slot_name = other", "SELECT pg_reload_conf()")
	for _, m := range []*member{p.primary, p.standby} {
		m.awaitValue("SELECT count(*) FROM pg_file_settings WHERE sourcefile LIKE '%auto.conf'", "0")
	}
}

func TestStandbyRecovers(t *testing.T) {
	p := newPair(t)
	t.Log("from a pause")
	p.standby.sql("SELECT pg_wal_replay_pause()")
	p.replicates(1)

	t.Log("from a raised limit")
	p.primary.sql("ALTER SYSTEM SET max_connections = 120")
	p.primary.crash()
	p.primary.obey((*Engine).Lead, p.orders)
	p.primary.await(holdfast.MemberPrimary)
	p.replicates(2)

	t.Log("from a promotion by hand")
	p.standby.await(holdfast.MemberStandby)
	p.standby.cancel()
	p.standby.sql("SELECT pg_promote()", "SET synchronous_commit = local; CREATE TABLE only_on_the_standby ()")
	p.standby.crash()
	p.standby.obey((*Engine).Seal, p.orders)
	if st := p.standby.eventually("a result", func(st holdfast.MemberStatus) bool { return st.State != "" }); st.State != holdfast.MemberEmpty {
		t.Fatalf("it takes part in an election: %+v", st)
	}
	p.run()
	kept, _ := filepath.Glob(p.standby.cfg.StateDir + "/diverged/*/00000002*")
	if !slices.ContainsFunc(kept, func(path string) bool {
		log, _ := os.ReadFile(path)
		return bytes.Contains(log, []byte("only_on_the_standby"))
	}) {
		t.Errorf("its commit is not in the kept log %v", kept)
	}
	p.standby.sql("SELECT pg_promote()")
	p.primary.sql("INSERT INTO t VALUES (3)") // waits for the new copy, which may show it only after a later commit
	p.replicates(3)
	p.standby.awaitValue("SELECT count(*) FROM t WHERE n = 3", "2")

	t.Log("from skipped timelines")
	p.standby.await(holdfast.MemberStandby)
	p.failOver(102)
	p.replicates(4)

	t.Log("from a timeline that two promotions have used")
	p.primary.cancel()
	p.standby.obey((*Engine).Seal, p.orders)
	p.standby.await(holdfast.MemberSealed)
	p.primary.sql("SET synchronous_commit = local; INSERT INTO t SELECT 5 FROM generate_series(1, 1000)")
	p.primary.obey((*Engine).Seal, p.orders)
	p.primary.await(holdfast.MemberSealed)
	p.orders.Timeline, p.orders.Sync = 103, nil
	for _, m := range []*member{p.standby, p.primary} {
		m.obey((*Engine).Lead, p.orders)
		m.await(holdfast.MemberPrimary)
	}
	p.run()
	p.replicates(6)
	p.standby.awaitValue("SELECT count(*) FROM t WHERE n = 5", "1000")
}

func TestLastCopyWasPromotedByHand(t *testing.T) {
	p := newPair(t)
	p.replicates(1)
	p.primary.crash()
	last := p.standby
	last.obey((*Engine).Seal, p.orders)
	last.await(holdfast.MemberSealed)
	last.cancel()
	last.sql("SELECT pg_promote()", "SET synchronous_commit = local; INSERT INTO t VALUES (2)")
	last.obey((*Engine).Seal, p.orders)
	if st := last.await(holdfast.MemberEmpty); !strings.Contains(st.Detail, "delete $PGDATA/holdfast.standby") {
		t.Fatalf("the detail names no way out: %q", st.Detail)
	}
	last.check(os.Remove(filepath.Join(last.cfg.DataDir, "holdfast.standby")))
	p.orders.Promote, p.orders.Timeline = true, last.await(holdfast.MemberSealed).Position.Timeline+1
	p.primary, p.standby = last, p.primary
	p.run()
	p.standby.awaitValue("SELECT sum(n) FROM t", "3")
}

// suspend stops the process that a view lists, until resume is called.
func (m *member) suspend(view string) (resume func()) {
	m.t.Helper()
	text, err := m.try("SELECT pid FROM " + view)
	m.check(err)
	pid, err := strconv.Atoi(text)
	m.check(err)
	m.check(syscall.Kill(pid, syscall.SIGSTOP))
	resume = sync.OnceFunc(func() { syscall.Kill(pid, syscall.SIGCONT) })
	m.t.Cleanup(resume)
	return resume
}

// A stopped WAL sender holds its standby's replication slot, so the standby cannot reconnect.
func TestPrimaryFailsOnlyWithStuckWALSender(t *testing.T) {
	p := newPair(t)
	p.primary.sql("ALTER SYSTEM SET wal_sender_timeout = '3s'", "SELECT pg_reload_conf()")

	t.Log("the standby is silent, and its sender has no timeout")
	p.primary.sql("ALTER ROLE holdfast_manager SET wal_sender_timeout = 0", "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_replication")
	p.replicates(-1)
	p.standby.await(holdfast.MemberStandby)
	resume := p.standby.suspend("pg_stat_wal_receiver")
	p.primary.awaitValue("SELECT count(*) FROM pg_stat_replication", "0")
	resume()
	p.replicates(0)
	p.standby.await(holdfast.MemberStandby)

	t.Log("the sender is stopped")
	resume = p.primary.suspend("pg_stat_replication")
	if st := p.primary.await(holdfast.MemberFailed); !strings.Contains(st.Detail, "WAL sender") {
		t.Errorf("the primary failed with %q", st.Detail)
	}
	resume() // the end of its container would kill it
	p.failOver(0)
	p.replicates(1)
}
