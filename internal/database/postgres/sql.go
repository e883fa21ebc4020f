package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast/holdfast/internal/database/driver"
)

// connect opens a session of the manager's account at a member of this database. params are further connection parameters.
func (e *Engine) connect(ctx context.Context, host, port, params string, adjust ...func(*pgconn.Config)) (*pgconn.PgConn, error) {
	cfg, err := pgconn.ParseConfig(fmt.Sprintf("host=%s port=%s user=%s dbname=postgres application_name=%[3]s %s", host, port, account, params))
	if err != nil {
		return nil, err
	}
	cfg.Password = e.Password
	maps.Copy(cfg.RuntimeParams, map[string]string{
		"search_path": "pg_catalog", "statement_timeout": "0", "log_statement": "none", "idle_session_timeout": "0",
		"default_transaction_isolation": "read committed", "default_transaction_read_only": "off",
	})
	for _, f := range adjust {
		f(cfg)
	}
	ctx, cancel := context.WithTimeout(ctx, driver.HangTimeout)
	defer cancel()
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	// Commits that wait for a standby can occupy every connection slot. A WAL sender has its own, and runs SQL too.
	if refusal := (*pgconn.PgError)(nil); errors.As(err, &refusal) && refusal.Code == tooManyConnections && cfg.RuntimeParams["replication"] == "" {
		cfg.RuntimeParams["replication"] = "database"
		return pgconn.ConnectConfig(ctx, cfg)
	}
	return conn, err
}

const tooManyConnections = "53300"

// session returns the connection to the local server, opening it if necessary.
func (e *Engine) session(ctx context.Context) (_ *pgconn.PgConn, err error) {
	if e.local == nil || e.local.IsClosed() {
		e.local, err = e.forceLogin(ctx, "")
	}
	return e.local, err
}

func (e *Engine) disconnect() {
	if e.local != nil {
		hangUp(e.local)
		e.local = nil
	}
}

func hangUp(conn *pgconn.PgConn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = conn.Close(ctx) // the server may be gone
}

// query runs one statement on the local server, as queryAt does.
func (e *Engine) query(ctx context.Context, sql string) ([][]string, error) {
	conn, err := e.session(ctx)
	if err != nil {
		return nil, err
	}
	ctx, done := e.Request(ctx)
	defer done()
	return queryAt(ctx, conn, sql)
}

// queryAt runs one statement within driver.HangTimeout, and returns its rows as text. NULL is "".
func queryAt(ctx context.Context, conn *pgconn.PgConn, sql string) ([][]string, error) {
	ctx, cancel := context.WithTimeout(ctx, driver.HangTimeout)
	defer cancel()
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return nil, err
	}
	var rows [][]string
	for _, values := range results[0].Rows {
		row := make([]string, len(values))
		for i, v := range values {
			row[i] = string(v)
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// checkpoint waits for a checkpoint, however long it takes.
func checkpoint(ctx context.Context, conn *pgconn.PgConn) error {
	_, err := conn.Exec(ctx, "CHECKPOINT").ReadAll()
	return err
}

// ping waits until the postmaster has accepted a new connection, which also means that it has handled earlier signals. It
// hangs up at the password request, as pg_isready does.
func (e *Engine) ping(ctx context.Context) error {
	ctx, done := e.Request(ctx)
	defer done()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(driver.Loopback, e.user.port))
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	frontend := pgproto3.NewFrontend(conn, conn)
	frontend.Send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": account, "database": "postgres"}})
	if err = frontend.Flush(); err == nil {
		_, err = frontend.Receive()
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

// parseLSN parses a log sequence number such as 16/B374D848. NULL is 0.
func parseLSN(text string) uint64 {
	high, low, _ := strings.Cut(text, "/")
	h, _ := strconv.ParseUint(high, 16, 32)
	l, _ := strconv.ParseUint(low, 16, 32)
	return h<<32 | l
}

func formatLSN(lsn uint64) string { return fmt.Sprintf("%X/%X", lsn>>32, uint32(lsn)) }

// identity is what a server says about its data. timeline and flushed are 0 for a standby.
type identity struct {
	systemID string
	timeline uint32
	flushed  uint64
}

func identify(ctx context.Context, conn *pgconn.PgConn) (identity, error) {
	rows, err := queryAt(ctx, conn, `SELECT system_identifier,
		CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_insert_lsn()), 8) END,
		CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn() END FROM pg_control_system()`)
	if err != nil {
		return identity{}, err
	}
	timeline, _ := strconv.ParseUint(rows[0][1], 16, 32)
	return identity{rows[0][0], uint32(timeline), parseLSN(rows[0][2])}, nil
}

// reason returns the server's message in err, without details such as port numbers that differ between attempts.
func reason(err error) string {
	if reply := (*pgconn.PgError)(nil); errors.As(err, &reply) {
		return reply.Message
	}
	return err.Error()
}
