package mysql

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
)

// connect returns a pool of sessions of the manager's account. Their changes are not replicated.
func (e *Engine) connect(network, address string) (*sql.DB, error) {
	cfg := mysql.NewConfig()
	cfg.Net, cfg.Addr, cfg.User, cfg.Passwd = network, address, database.Account, e.password(database.Account)
	cfg.MultiStatements, cfg.TLSConfig, cfg.Logger = true, "preferred", &mysql.NopLogger{}
	cfg.Params = map[string]string{"sql_log_bin": "0", "autocommit": "1", "sql_mode": "''", "sql_select_limit": "18446744073709551615"}
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		return nil, err
	}
	db := sql.OpenDB(connector)
	db.SetMaxIdleConns(4) // clients that wait for a standby may take all other connections
	return db, nil
}

func quote(s string) string { return "'" + strings.NewReplacer("'", "''", `\`, `\\`).Replace(s) + "'" }

// row maps lower-case column names, in MySQL's terms, to values. NULL is "".
type row map[string]string

var toMySQL = strings.NewReplacer("master", "source", "slave", "replica")

// scan runs a statement and passes each row to visit. It is safe for concurrent use.
func (e *Engine) scan(ctx context.Context, statement string, visit func(row)) error {
	rows, err := e.db.QueryContext(ctx, statement)
	if err != nil {
		return err
	}
	defer rows.Close()
	columns, err := rows.Columns()
	values, targets := make([]sql.NullString, len(columns)), make([]any, len(columns))
	for i, name := range columns {
		columns[i], targets[i] = toMySQL.Replace(strings.ToLower(name)), &values[i]
	}
	for err == nil && rows.Next() {
		if err = rows.Scan(targets...); err == nil {
			r := make(row, len(columns))
			for i, name := range columns {
				r[name] = values[i].String
			}
			visit(r)
		}
	}
	return errors.Join(err, rows.Err())
}

// fetch returns the last row of a statement, or nil. It is safe for concurrent use.
func (e *Engine) fetch(ctx context.Context, statement string) (last row, _ error) {
	ctx, cancel := context.WithTimeout(ctx, driver.HangTimeout)
	defer cancel()
	err := e.scan(ctx, statement, func(r row) { last = r })
	return last, err
}

// query returns the rows of a statement in MySQL's terms.
func (e *Engine) query(ctx context.Context, statement string) (all []row, _ error) {
	ctx, done := e.Request(ctx)
	defer done()
	err := e.scan(ctx, e.traits().dialect.Replace(statement), func(r row) { all = append(all, r) })
	return all, err
}

// show returns global VARIABLES or STATUS counters by their lower-case names in MySQL's terms.
func (e *Engine) show(ctx context.Context, what string, names ...string) (row, error) {
	rows, err := e.query(ctx, "SHOW GLOBAL "+what+" WHERE Variable_name IN ('"+strings.Join(names, "', '")+"')")
	values := row{}
	for _, r := range rows {
		values[toMySQL.Replace(strings.ToLower(r["variable_name"]))] = r["value"]
	}
	return values, err
}

// replication returns the state of replication from the primary, or nil if none is configured.
func (e *Engine) replication(ctx context.Context) (row, error) {
	rows, err := e.query(ctx, "SHOW REPLICA STATUS")
	if len(rows) == 0 {
		return nil, err
	}
	return rows[0], err
}

// script joins statements in MySQL's terms.
func (e *Engine) script(statements ...string) string {
	return e.traits().dialect.Replace(strings.Join(statements, "; "))
}

// exec runs statements that change the server. It ignores cancellation, after which the server would run them anyway,
// concurrently with the next orders.
func (e *Engine) exec(ctx context.Context, statements ...string) error {
	return e.execVerbatim(ctx, e.script(statements...))
}

// execVerbatim is exec without the translation of terms.
func (e *Engine) execVerbatim(ctx context.Context, script string) error {
	ctx, done := e.Request(context.WithoutCancel(ctx))
	defer done()
	_, err := e.db.ExecContext(ctx, script)
	e.suspect = e.suspect || driver.IsTimeout(err)
	return err
}

// errorCode returns the server's error number in err, or 0.
func errorCode(err error) uint16 {
	if refusal := (*mysql.MySQLError)(nil); errors.As(err, &refusal) {
		return refusal.Number
	}
	return 0
}

const (
	errNoSuchThread = 1094
	errNoSuchGrant  = 1141
	errNoSuchTable  = 1146
)

// sessions returns the IDs of the sessions whose user matches, except the server's and the manager's own.
func (e *Engine) sessions(ctx context.Context, match func(user string) bool) (ids []string, _ error) {
	all, err := e.query(ctx, "SELECT id, user, host FROM information_schema.processlist")
	for _, s := range all {
		local := strings.HasPrefix(s["host"], "localhost") || strings.HasPrefix(s["host"], driver.Loopback)
		own := slices.Contains([]string{"system user", "event_scheduler"}, s["user"]) || local && s["user"] == database.Account
		if !own && match(s["user"]) {
			ids = append(ids, s["id"])
		}
	}
	return ids, err
}

func anyUser(string) bool { return true }

func isClient(user string) bool { return !replicationAccounts.MatchString(user) }

// interrupt disconnects the sessions that match, and returns their IDs. They may still be rolling back, or even commit.
func (e *Engine) interrupt(ctx context.Context, match func(user string) bool) ([]string, error) {
	ids, err := e.sessions(ctx, match)
	for _, id := range ids {
		if err := e.exec(ctx, "KILL "+id); err != nil && errorCode(err) != errNoSuchThread {
			return nil, err
		}
	}
	return ids, err
}

// endSessions is interrupt, and then waits until those sessions are gone.
func (e *Engine) endSessions(ctx context.Context, match func(user string) bool) error {
	ids, err := e.interrupt(ctx, match)
	for begun := time.Now(); err == nil && len(ids) > 0; {
		var left []string
		left, err = e.sessions(ctx, anyUser)
		if ids = slices.DeleteFunc(ids, func(id string) bool { return !slices.Contains(left, id) }); err == nil && len(ids) > 0 {
			err = e.Sleep(ctx, driver.Backoff(begun))
		}
	}
	return err
}
