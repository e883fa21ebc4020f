package e2e

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/hub"
	"github.com/holdfast/holdfast/test/netlab"
)

var (
	engineName = flag.String("engine", "postgres", "engine of the long database tests: postgres, mariadb or mysql")
	serverDir  = flag.String("server", "", "installation of PostgreSQL 18 or MySQL 8.4 to use instead of Debian's server")
)

// engine is what differs between the databases in tests.
type engine struct {
	name    holdfast.DatabaseEngine
	image   string
	dataDir string // where the volume is mounted
	port    int
	process string // the server's
	env     string // of the server and the client
	// client is a command that takes a statement, and prints bare rows. HOST stands for the server.
	client  []string
	shell   string // the flags of db shell that do the same
	standby string // a statement that returns 1 on a standby, and 0 on the primary
	option  string // a command with an option, which makes the statement tuned return 500
	tuned   string
	save    func(ctx context.Context, cache, dir, prefix string) (string, error) // builds the image from -server
}

func engineOf(t *testing.T, name holdfast.DatabaseEngine) engine {
	t.Helper()
	if name == holdfast.Postgres {
		e := engine{
			name: name, image: "postgres:17", dataDir: "/var/lib/postgresql/data", port: 5432, process: "postgres",
			env:    "{POSTGRES_USER: teller, POSTGRES_PASSWORD: secret, POSTGRES_DB: bank, PGUSER: teller, PGPASSWORD: secret, PGDATABASE: bank}",
			client: []string{"psql", "-hHOST", "-Atc"}, shell: "-Atc", standby: "SELECT pg_is_in_recovery()::int",
			option: "[postgres, -c, default_statistics_target=500]", tuned: "SHOW default_statistics_target",
		}
		if *serverDir != "" {
			e.image, e.dataDir, e.save = "postgres:18", "/var/lib/postgresql", hub.SavePostgres
		}
		return e
	}
	// The clients are root, whom read_only does not stop.
	e := engine{
		name: name, image: "mariadb:10.11", dataDir: "/var/lib/mysql", port: 3306, process: "mariadbd",
		env:    fmt.Sprintf("{%s_ROOT_PASSWORD: secret, %[1]s_DATABASE: bank}", strings.ToUpper(string(name))),
		client: []string{"env", "MYSQL_PWD=secret", string(name), "-hHOST", "-uroot", "-Dbank", "-NBe"}, shell: "-NBe",
		standby: "SELECT @@read_only + 0", option: "[--wait-timeout=500]", tuned: "SELECT @@global.wait_timeout",
	}
	if name == holdfast.MySQL {
		if *serverDir == "" {
			t.Skip("Debian has no MySQL: make run SUITE=db-failover ENGINE=mysql")
		}
		e.image, e.process, e.save = "mysql:8.4", "mysqld", hub.SaveMySQL
	}
	return e
}

// ledgerSession is a connection to the published port of the bank's database.
type ledgerSession interface {
	// insert commits a row, and returns the primary's timeline as text that sorts by its number.
	insert(ctx context.Context, id int64) (timeline string, _ error)
	ids(ctx context.Context) ([]int64, error) // sorted
	close()
}

func (e engine) connect(ctx context.Context, n *netlab.Node) (ledgerSession, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if e.name == holdfast.Postgres {
		cfg, err := pgx.ParseConfig("host=127.0.0.1 port=15432 user=teller password=secret dbname=bank sslmode=disable")
		if err != nil {
			return nil, err
		}
		cfg.DialFunc = n.Dial
		conn, err := pgx.ConnectConfig(ctx, cfg)
		return postgresSession{conn}, err
	}
	cfg := mysql.NewConfig()
	cfg.Net, cfg.Addr, cfg.User, cfg.Passwd, cfg.DBName, cfg.DialFunc = "tcp", "127.0.0.1:15432", "root", "secret", "bank", n.Dial
	cfg.Logger = &mysql.NopLogger{}
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		return nil, err
	}
	s := &mysqlSession{db: sql.OpenDB(connector)}
	if s.conn, err = s.db.Conn(ctx); err != nil {
		return nil, errors.Join(err, s.db.Close())
	}
	// The primary's replication accounts are named after its timeline. No session outlasts that.
	err = s.conn.QueryRowContext(ctx, `SELECT lpad(substring_index(substring(user, 10), '_', 1), 8, '0') FROM mysql.user WHERE user LIKE 'holdfast%async'
		UNION SELECT '00000001' ORDER BY 1 DESC LIMIT 1`).Scan(&s.timeline)
	if err != nil {
		s.close()
	}
	return s, err
}

type postgresSession struct{ conn *pgx.Conn }

func (s postgresSession) insert(ctx context.Context, id int64) (timeline string, _ error) {
	err := s.conn.QueryRow(ctx, "INSERT INTO ledger VALUES ($1) RETURNING left(pg_walfile_name(pg_current_wal_insert_lsn()), 8)", id).Scan(&timeline)
	return timeline, err
}

func (s postgresSession) ids(ctx context.Context) (ids []int64, _ error) {
	err := s.conn.QueryRow(ctx, "SELECT array_agg(id ORDER BY id) FROM ledger").Scan(&ids)
	return ids, err
}

func (s postgresSession) close() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	s.conn.Close(ctx)
}

type mysqlSession struct {
	db       *sql.DB
	conn     *sql.Conn
	timeline string
}

func (s *mysqlSession) insert(ctx context.Context, id int64) (string, error) {
	_, err := s.conn.ExecContext(ctx, fmt.Sprintf("INSERT INTO ledger VALUES (%d)", id))
	return s.timeline, err
}

func (s *mysqlSession) ids(ctx context.Context) (ids []int64, _ error) {
	rows, err := s.conn.QueryContext(ctx, "SELECT id FROM ledger ORDER BY id")
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for id := int64(0); err == nil && rows.Next(); ids = append(ids, id) {
		err = rows.Scan(&id)
	}
	return ids, errors.Join(err, rows.Err())
}

func (s *mysqlSession) close() {
	s.conn.Close()
	s.db.Close()
}
