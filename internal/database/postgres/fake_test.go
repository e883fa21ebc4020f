package postgres

import (
	"context"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// engineWith returns a prepared engine without a server. Its data directory has the given files, each containing its name, and
// does not belong to the database until the test saves a state.
func engineWith(t *testing.T, files ...string) *Engine {
	t.Helper()
	e := New(driver.Config{
		Config:   database.Config{ID: "record", Node: "a", DataDir: t.TempDir()},
		StateDir: t.TempDir(), RunDir: t.TempDir(), Env: os.Environ(), Output: io.Discard, Log: slog.New(slog.DiscardHandler),
	})
	must(t, e.Open())
	e.prepared, e.version = true, "17"
	for _, name := range files {
		must(t, e.Data.MkdirAll(filepath.Dir(name), 0o700))
		must(t, e.Data.WriteFile(name, []byte(name), 0o600))
	}
	return e
}

// fakeTools puts shell scripts on the PATH, by name.
func fakeTools(t *testing.T, scripts map[string]string) {
	t.Helper()
	dir := t.TempDir()
	for name, script := range scripts {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700))
	}
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
}

// fakeSession returns a session whose statements are answered by the rows that answer returns.
func fakeSession(t *testing.T, answer func(sql string) [][]string) *pgconn.PgConn {
	t.Helper()
	near, far := net.Pipe()
	t.Cleanup(func() { near.Close() })
	go serveFake(far, answer)
	cfg, err := pgconn.ParseConfig("host=127.0.0.1 user=test sslmode=disable")
	must(t, err)
	cfg.DialFunc = func(context.Context, string, string) (net.Conn, error) { return near, nil }
	conn, err := pgconn.ConnectConfig(t.Context(), cfg)
	must(t, err)
	return conn
}

func serveFake(conn net.Conn, answer func(sql string) [][]string) {
	defer conn.Close()
	backend := pgproto3.NewBackend(conn, conn)
	if _, err := backend.ReceiveStartupMessage(); err != nil {
		return
	}
	backend.Send(&pgproto3.AuthenticationOk{})
	for {
		backend.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
		if backend.Flush() != nil {
			return
		}
		message, _ := backend.Receive()
		query, ok := message.(*pgproto3.Query)
		if !ok {
			return
		}
		backend.Send(&pgproto3.RowDescription{})
		for _, row := range answer(query.String) {
			var values [][]byte
			for _, value := range row {
				values = append(values, []byte(value))
			}
			backend.Send(&pgproto3.DataRow{Values: values})
		}
		backend.Send(&pgproto3.CommandComplete{CommandTag: []byte("SELECT")})
	}
}

// reportTo is a Monitor of a node that holds its lease.
type reportTo func(holdfast.MemberStatus)

func (f reportTo) Report(st holdfast.MemberStatus) { f(st) }
func (reportTo) Leased() bool                      { return true }

// ignored is a Monitor that drops its reports.
var ignored = reportTo(func(holdfast.MemberStatus) {})
