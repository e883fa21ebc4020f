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
	"net"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
)

// An administrator can alter or drop the managers' role, as loading a dump does, and the change reaches every standby. So no
// manager depends on that role for its own server, and the primary's manager repairs it for replication.

// accountStatements returns one line of SQL that creates or repairs the managers' role.
func (e *Engine) accountStatements() (string, error) {
	verifier, err := scramVerifier(e.Password) // statements can end up in logs and statistics
	return fmt.Sprintf("DO $$ BEGIN IF to_regrole('%[1]s') IS NULL THEN CREATE ROLE %[1]s; END IF; END $$; "+
		"ALTER ROLE %[1]s LOGIN SUPERUSER REPLICATION CONNECTION LIMIT -1 VALID UNTIL 'infinity' PASSWORD %s; "+
		"ALTER ROLE %[1]s RESET ALL; ALTER ROLE %[1]s IN DATABASE postgres RESET ALL", account, quote(verifier)), err
}

// createAccount creates the managers' role in single-user mode, which needs none of the user's credentials.
func (e *Engine) createAccount(ctx context.Context) error {
	if err := e.removeLock(); err != nil {
		return err
	}
	statements, err := e.accountStatements()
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
	cmd.Stdin = strings.NewReader(statements + "\n")
	if err := e.Run(cmd, nil); err != nil {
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

// isRefusal reports whether the server rejected a login for another reason than its load, its start or its shutdown.
func isRefusal(err error) bool {
	var reply *pgconn.PgError
	return errors.As(err, &reply) && !strings.HasPrefix(reply.Code, "53") && !strings.HasPrefix(reply.Code, "57")
}

// login opens a session at the local server. It acts as the oldest superuser, which cannot be dropped, so it keeps its
// privileges whatever happens to the role that logged in.
func (e *Engine) login(ctx context.Context, params string, adjust ...func(*pgconn.Config)) (*pgconn.PgConn, error) {
	ctx, done := e.Request(ctx)
	defer done()
	conn, err := e.connect(ctx, driver.Loopback, e.user.port, "sslmode=disable "+params, adjust...)
	if err != nil {
		return nil, err
	}
	if _, err := queryAt(ctx, conn, "SELECT set_config('role', (SELECT rolname FROM pg_roles WHERE rolsuper ORDER BY oid LIMIT 1), false)"); err != nil {
		hangUp(conn)
		return nil, err
	}
	return conn, nil
}

// forceLogin is like login, but if the server refuses, it logs in as any known superuser without a password. The server trusts
// one random loopback address for the duration of the call.
func (e *Engine) forceLogin(ctx context.Context, params string) (*pgconn.PgConn, error) {
	conn, refusal := e.login(ctx, params)
	if !isRefusal(refusal) {
		return conn, refusal
	}
	from := net.IP{127, 0, 0, 0}
	rand.Read(from[1:]) // it never fails
	from[1] = from[1]%254 + 1
	defer func() {
		if err := e.reloadHBA(""); err != nil {
			e.Log.Error("stop the server, because it may still trust a loopback address", "err", err)
			e.Server.Kill()
		}
	}()
	if err := e.reloadHBA("host all all " + from.String() + "/32 trust\n"); err != nil {
		return nil, err
	}
	if err := e.ping(ctx); err != nil {
		return nil, err
	}
	for _, name := range []string{"postgres", "template1"} {
		for _, role := range append([]string{account}, e.superusers...) {
			conn, err := e.login(ctx, params, func(cfg *pgconn.Config) {
				cfg.User, cfg.Database, cfg.DialFunc = role, name, (&net.Dialer{LocalAddr: &net.TCPAddr{IP: from}}).DialContext
			})
			if !isRefusal(err) {
				e.forced = true
				return conn, err
			}
		}
	}
	return nil, refusal
}

// reloadHBA makes the server use the rules in first before all others.
func (e *Engine) reloadHBA(first string) error {
	if err := e.WriteRunFile(hbaFile, first+e.user.rules); err != nil {
		return err
	}
	if pid, _, _ := e.lockFile(); pid > 0 && !e.Server.Exited() {
		_ = syscall.Kill(pid, syscall.SIGHUP) // it may just have exited
	}
	return nil
}

func (e *Engine) superusersPath() string { return filepath.Join(e.StateDir, "superusers.json") }

// checkAccount logs in as other members do, and remembers the superusers for forceLogin.
func (e *Engine) checkAccount(ctx context.Context) error {
	conn, err := e.login(ctx, "")
	if err != nil {
		return err
	}
	if e.forced { // a session in template1 would block CREATE DATABASE
		e.disconnect()
		e.local, e.forced = conn, false
	} else {
		hangUp(conn)
	}
	return e.rememberSuperusers(ctx)
}

// rememberSuperusers saves the roles that forceLogin can use.
func (e *Engine) rememberSuperusers(ctx context.Context) error {
	rows, err := e.query(ctx, "SELECT rolname FROM pg_roles WHERE rolsuper AND rolcanlogin AND rolname <> "+quote(account)+" ORDER BY oid LIMIT 10")
	if names := slices.Concat(rows...); err == nil && !slices.Equal(names, e.superusers) {
		if err = database.SaveState(e.superusersPath(), names); err == nil {
			e.superusers = names
		}
	}
	return err
}

// repairAccount makes the primary accept the managers' role on database postgres again. It does not wait for a standby, which may
// need the repair to connect.
func (e *Engine) repairAccount(ctx context.Context) error {
	statements, err := e.accountStatements()
	if err != nil {
		return err
	}
	if _, err := e.query(ctx, "SET synchronous_commit = local; SET lock_timeout = '1s'"); err != nil {
		return err
	}
	rows, err := e.query(ctx, "SELECT FROM pg_database WHERE datname = 'postgres'")
	if err == nil && len(rows) == 0 {
		_, err = e.query(ctx, "CREATE DATABASE postgres TEMPLATE template0")
	}
	if err == nil {
		_, err = e.query(ctx, statements+"; ALTER DATABASE postgres ALLOW_CONNECTIONS true")
	}
	_, reset := e.query(ctx, "RESET synchronous_commit; RESET lock_timeout")
	return errors.Join(err, reset)
}
