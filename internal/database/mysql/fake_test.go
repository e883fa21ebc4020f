package mysql

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fakeServer is a database/sql driver with fixed answers. It is not safe for concurrent use.
type fakeServer struct {
	answers  map[string][]row // by a part of the query; any other query has no rows
	executed []string         // the statements that are not queries
}

// fakeEngine returns a prepared engine whose server is fake. Its data directory has the given files, each containing its name, and
// does not belong to the database until the test saves a state.
func fakeEngine(t *testing.T, engine holdfast.DatabaseEngine, files ...string) (*Engine, *fakeServer) {
	t.Helper()
	e := New(driver.Config{
		Config:   database.Config{Engine: engine, ID: "record", Node: "a", DataDir: t.TempDir()},
		StateDir: t.TempDir(), RunDir: t.TempDir(), Log: slog.New(slog.DiscardHandler),
	})
	mustSucceed(t, e.Open())
	for _, name := range files {
		mustSucceed(t, e.Data.WriteFile(name, []byte(name), 0o600))
	}
	server := &fakeServer{answers: map[string][]row{}}
	e.db, e.prepared, e.described = sql.OpenDB(server), true, map[string]string{}
	t.Cleanup(func() { e.db.Close() })
	return e, server
}

// set makes SHOW GLOBAL VARIABLES or STATUS return values.
func (s *fakeServer) set(what string, values map[string]string) {
	var rows []row
	for name, value := range values {
		rows = append(rows, row{"Variable_name": name, "Value": value})
	}
	s.answers["SHOW GLOBAL "+what] = rows
}

func (s *fakeServer) Connect(context.Context) (sqldriver.Conn, error) { return s, nil }
func (*fakeServer) Driver() sqldriver.Driver                          { return nil }
func (*fakeServer) Prepare(string) (sqldriver.Stmt, error)            { return nil, errors.ErrUnsupported }
func (*fakeServer) Begin() (sqldriver.Tx, error)                      { return nil, errors.ErrUnsupported }
func (*fakeServer) Close() error                                      { return nil }

func (s *fakeServer) ExecContext(_ context.Context, script string, _ []sqldriver.NamedValue) (sqldriver.Result, error) {
	s.executed = append(s.executed, strings.Split(script, "; ")...)
	if id, ok := strings.CutPrefix(script, "KILL "); ok {
		s.answers["processlist"] = slices.DeleteFunc(s.answers["processlist"], func(r row) bool { return r["id"] == id })
	}
	return sqldriver.ResultNoRows, nil
}

func (s *fakeServer) QueryContext(_ context.Context, query string, _ []sqldriver.NamedValue) (sqldriver.Rows, error) {
	for part, rows := range s.answers {
		if strings.Contains(query, part) && len(rows) > 0 {
			return &fakeRows{slices.Sorted(maps.Keys(rows[0])), rows}, nil
		}
	}
	return &fakeRows{}, nil
}

type fakeRows struct {
	columns []string
	left    []row
}

func (r *fakeRows) Columns() []string { return slices.Clone(r.columns) }
func (*fakeRows) Close() error        { return nil }

func (r *fakeRows) Next(values []sqldriver.Value) error {
	if len(r.left) == 0 {
		return io.EOF
	}
	for i, name := range r.columns {
		values[i] = r.left[0][name]
	}
	r.left = r.left[1:]
	return nil
}

// fakeMonitor keeps the last status, and calls reported unless that is nil.
type fakeMonitor struct {
	leased   bool
	last     holdfast.MemberStatus
	reported func()
}

func (m *fakeMonitor) Leased() bool { return m.leased }

func (m *fakeMonitor) Report(st holdfast.MemberStatus) {
	if m.last = st; m.reported != nil {
		m.reported()
	}
}
