package mysql

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/internal/plan/failover"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

var engineName = flag.String("engine", "", "run the tests with real servers, which must be on the PATH: mariadb or mysql")

// entrypoints create a database in $DATA like the official images, and run the server.
var entrypoints = map[holdfast.DatabaseEngine]string{
	holdfast.MariaDB: `[ -d $DATA/mysql ] || mariadb-install-db --no-defaults --user=mysql --datadir=$DATA --auth-root-authentication-method=normal --skip-test-db --innodb-log-file-size=8M`,
	holdfast.MySQL:   `[ -d $DATA/mysql ] || { "$@" --initialize-insecure --default-time-zone=SYSTEM --init-file=$DATA.sql; }`,
}

// timeZone defines the named time zone with which the MySQL servers run.
const timeZone = `INSERT INTO mysql.time_zone VALUES (1, 'N');
INSERT INTO mysql.time_zone_name VALUES ('Etc/Test', 1);
INSERT INTO mysql.time_zone_transition_type VALUES (1, 0, 3600, 0, 'TST');
`

// group is a database of two members on this machine. It plays their agents and the planner.
type group struct {
	*testing.T
	engine  holdfast.DatabaseEngine
	members map[string]*member

	mu         sync.Mutex
	db         holdfast.Database
	durability holdfast.DatabaseDurability
}

type member struct {
	dir     string
	address netip.Addr
	port    uint16
	seen    failover.Member // guarded by group.mu
	details []string        // likewise; all that it has reported
	offline atomic.Bool     // its replica does not run
}

func newGroup(t *testing.T) *group {
	if *engineName == "" {
		t.Skip("needs -engine")
	}
	testenv.Root(t)
	g := &group{T: t, engine: holdfast.DatabaseEngine(*engineName), members: map[string]*member{}}
	g.db = holdfast.Database{Service: "db", Engine: g.engine, ID: "one", Password: "secret", Epoch: 1, Phase: holdfast.DatabaseActive, Primary: "a"}
	for slot, node := range []string{"a", "b"} {
		dir, err := os.MkdirTemp("", "member") // the server's user cannot enter t.TempDir
		if err == nil {
			t.Cleanup(func() { os.RemoveAll(dir) })
			err = errors.Join(os.Chmod(dir, 0o777), os.Mkdir(dir+"/state", 0o755), os.WriteFile(dir+"/data.sql", []byte(timeZone), 0o644),
				os.WriteFile(dir+"/entrypoint", []byte("#!/bin/sh\n"+entrypoints[g.engine]+"\nexec \"$@\"\n"), 0o755))
		}
		if err != nil {
			t.Fatal(err)
		}
		g.db.Members = append(g.db.Members, holdfast.DatabaseMember{Node: node, Slot: slot})
		g.members[node] = &member{dir: dir, port: testenv.Port(t), address: netip.AddrFrom4([4]byte{127, 77, byte(rand.N(256)), byte(slot + 1)})}
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for node := range g.members {
		running.Go(func() {
			for n := 0; t.Context().Err() == nil; n++ {
				g.runReplica(node, fmt.Sprint(node, n))
			}
		})
	}
	g.protected()
	g.must(g.primary(), "CREATE DATABASE shop; CREATE TABLE shop.orders (id int PRIMARY KEY AUTO_INCREMENT)")
	return g
}

// runReplica runs a manager until it fails or the test ends.
func (g *group) runReplica(node, replica string) {
	m := g.members[node]
	if m.offline.Load() {
		g.step(failover.Member{Node: node, Name: node, Down: "it is offline"})
		time.Sleep(100 * time.Millisecond)
		return
	}
	command := []string{m.dir + "/entrypoint", "mariadbd", "--no-defaults", "--innodb-log-file-size=8M"}
	if g.engine == holdfast.MySQL {
		command = []string{m.dir + "/entrypoint", "mysqld", "--no-defaults", "--mysqlx=OFF", "--default-time-zone=Etc/Test", "--innodb-redo-log-capacity=16M"}
	}
	command = append(command, "--user=mysql", "--datadir="+m.dir+"/data", "--socket="+m.dir+"/socket", fmt.Sprint("--port=", m.port), "--skip-name-resolve")
	cfg := database.Config{Engine: g.engine, ID: "one", Node: node, Password: "secret", DataDir: m.dir + "/data", Command: command}
	log := slog.New(slog.NewTextHandler(g.Output(), nil)).With("replica", replica)
	engine := New(driver.Config{Config: cfg, StateDir: m.dir + "/state", RunDir: m.dir, Env: append(os.Environ(), "DATA="+cfg.DataDir), Output: g.Output(), Log: log})
	address := netip.AddrPortFrom(m.address, database.ManagerPort)
	l, err := net.Listen("tcp", address.String())
	if err != nil {
		panic(err)
	}
	defer l.Close()
	ctx, stop := context.WithCancel(g.Context())
	done := make(chan error)
	go func() { done <- database.NewManager(cfg, engine, m.dir+"/state", log).Run(ctx, l) }()
	defer func() { stop(); <-done }()
	client := database.NewClient(address)
	defer client.Close()
	for st := (holdfast.MemberStatus{}); ctx.Err() == nil && !m.offline.Load(); {
		orders := g.step(failover.Member{Node: node, Name: node, Replica: replica, Status: st})
		if st.State == holdfast.MemberFailed {
			return
		}
		if next, err := client.Sync(ctx, cfg.Password, orders, true); err == nil {
			st = next
		}
	}
}

// step records a member's status, and returns its orders.
func (g *group) step(seen failover.Member) database.Orders {
	g.mu.Lock()
	defer g.mu.Unlock()
	m := g.members[seen.Node]
	m.seen, m.details = seen, append(m.details, seen.Status.Detail)
	result := failover.Step(g.db, failover.Input{Members: []failover.Member{g.members["a"].seen, g.members["b"].seen}, Standbys: true, Durability: g.durability, Now: time.Now()})
	for _, c := range result.Changes {
		g.Log(c.Text+":", c.Reason)
	}
	g.db = result.Database
	db, source := g.db, g.members[g.db.Primary]
	db.Port = source.port
	return database.OrdersFor(&db, seen.Node, source.address)
}

func (g *group) eventually(what string, check func() error) {
	g.Helper()
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			g.Fatalf("%s: %v", what, err)
		}
	}
}

func (g *group) state() holdfast.Database {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.db
}

func (g *group) primary() *member { return g.members[g.state().Primary] }

func (g *group) standby() *member { return g.members[other(g.state().Primary)] }

func other(node string) string { return map[string]string{"a": "b", "b": "a"}[node] }

func (g *group) protected() {
	g.Helper()
	g.eventually("the database is protected", func() error {
		g.mu.Lock()
		defer g.mu.Unlock()
		primary, standby := g.members[g.db.Primary].seen.Status, g.members[other(g.db.Primary)].seen.Status
		if g.db.Open && g.db.Protected && g.db.Alone.IsZero() && g.db.Successor == "" && primary.State == holdfast.MemberPrimary && standby.State == holdfast.MemberStandby {
			return nil
		}
		return fmt.Errorf("%s; the primary is %+v, and the standby %+v", g.db.Reason, primary, standby)
	})
}

// run runs statements as root, and returns the first value that they select.
func (g *group) run(m *member, statements string) (value string, _ error) {
	db, err := sql.Open("mysql", "root@unix("+m.dir+"/socket)/?multiStatements=true&readTimeout=2m")
	if err != nil {
		return "", err
	}
	defer db.Close()
	if !strings.HasPrefix(statements, "SELECT") {
		_, err = db.Exec(statements)
		return "", err
	}
	err = db.QueryRow(statements).Scan(&value)
	return value, err
}

func (g *group) must(m *member, statements string) string {
	g.Helper()
	value, err := g.run(m, statements)
	if err != nil {
		g.Fatalf("%s: %v", statements, err)
	}
	return value
}

func (g *group) credentials() *Engine {
	return New(driver.Config{Config: database.Config{Engine: g.engine, Password: "secret"}})
}

func (g *group) asManager(m *member, statement string) error {
	db, err := g.credentials().connect("unix", m.dir+"/socket")
	if err != nil {
		return err
	}
	defer db.Close()
	_, err = db.Exec(statement)
	return err
}

// either returns the text for the group's engine.
func (g *group) either(mariadb, mysql string) string {
	if g.engine == holdfast.MariaDB {
		return mariadb
	}
	return mysql
}

func (g *group) expect(m func() *member, query, want string) {
	g.Helper()
	g.eventually(query, func() error {
		if got, err := g.run(m(), query); err != nil || got != want {
			return errors.Join(err, fmt.Errorf("got %q, want %q", got, want))
		}
		return nil
	})
}

// switchOver checks that the standby can take over, with all orders.
func (g *group) switchOver() {
	g.Helper()
	g.eventually("a commit", func() error {
		_, err := g.run(g.primary(), "INSERT INTO shop.orders VALUES ()")
		return err
	})
	const count = "SELECT count(*) FROM shop.orders"
	want, was := g.must(g.primary(), count), g.state().Primary
	g.eventually("a switchover", func() error {
		g.protected()
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.db.Primary != was {
			return nil
		}
		g.db.Epoch++
		g.db.Successor = other(was)
		return errors.New("the primary has not moved")
	})
	g.expect(g.primary, count, want)
	g.expect(g.standby, count, want)
}

// reported reports whether a member has ever had text in the detail of its status.
func (g *group) reported(m *member, text string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return strings.Contains(strings.Join(m.details, "\n"), text)
}

func TestAccountsAreRepaired(t *testing.T) {
	g := newGroup(t)
	for _, change := range []string{
		"ALTER USER holdfast_manager IDENTIFIED BY 'other' REQUIRE X509", "ALTER USER holdfast_manager ACCOUNT LOCK",
		"REVOKE ALL PRIVILEGES, GRANT OPTION FROM holdfast_manager", "DROP USER holdfast_manager", "ALTER USER STANDBY ACCOUNT LOCK", "DROP USER STANDBY",
	} {
		db := g.state()
		account := database.Account
		if strings.Contains(change, "STANDBY") {
			account = replicationAccount(db.Timeline, other(db.Primary))
		}
		t.Log(change)
		_, _ = g.run(g.primary(), strings.Replace(change, "STANDBY", account, 1)) // the server may restart before it responds
		for _, m := range g.members {
			g.eventually("the manager has access", func() error { return g.asManager(m, "SELECT * FROM mysql.user") })
		}
		g.eventually("the standby has access", func() error {
			db := g.state()
			pool, err := sql.Open("mysql", replicationAccount(db.Timeline, other(db.Primary))+":"+g.credentials().password("replication")+"@unix("+g.primary().dir+"/socket)/")
			if err != nil {
				return err
			}
			defer pool.Close()
			return pool.Ping()
		})
		g.protected()
	}
	g.switchOver()
}

func TestSettingsAreRestored(t *testing.T) {
	g := newGroup(t)
	terms := strings.NewReplacer()
	if g.engine == holdfast.MariaDB {
		terms = strings.NewReplacer("source", "master", "replica", "slave")
	}
	for _, c := range []struct {
		on       func() *member
		variable string
		was      int
	}{
		{g.standby, "read_only", 1},
		{g.standby, "rpl_semi_sync_replica_enabled", 1},
		{g.primary, "rpl_semi_sync_source_wait_no_replica", 1},
		{g.primary, "rpl_semi_sync_source_enabled", 1},
	} {
		t.Log(c.variable)
		if err := g.asManager(c.on(), terms.Replace(fmt.Sprintf("SET GLOBAL %s = %d", c.variable, 1-c.was))); err != nil { // a standby restricts root
			t.Fatal(err)
		}
		g.expect(c.on, terms.Replace("SELECT @@global."+c.variable+" + 0"), fmt.Sprint(c.was))
		g.protected()
	}
	for _, statements := range []string{"STOP REPLICA", "STOP REPLICA SQL_THREAD", "STOP REPLICA; RESET REPLICA", "STOP REPLICA; RESET REPLICA ALL"} {
		t.Log(statements)
		g.must(g.standby(), statements)
		g.must(g.primary(), "INSERT INTO shop.orders VALUES ()")
		g.expect(g.standby, "SELECT count(*) FROM shop.orders", g.must(g.primary(), "SELECT count(*) FROM shop.orders"))
	}
	if timeline := g.state().Timeline; timeline != 1 {
		t.Errorf("the database failed over, to timeline %d", timeline)
	}
	g.must(g.primary(), g.either("SET GLOBAL read_only = ON", "SET GLOBAL super_read_only = ON"))
	g.expect(g.primary, g.either("SELECT 0", "SELECT @@global.super_read_only"), "0")
	g.switchOver()
}

func TestFilteredStandbyIsCopiedAgain(t *testing.T) {
	g := newGroup(t)
	filter := g.either("SET GLOBAL replicate_wild_ignore_table = 'shop.%'", "CHANGE REPLICATION FILTER REPLICATE_WILD_IGNORE_TABLE = ('shop.%')")
	g.eventually("a filter is set", func() error { // the manager may start replication in between
		_, err := g.run(g.standby(), "STOP REPLICA SQL_THREAD; "+filter)
		return err
	})
	g.switchOver()
}

func TestLogIsReset(t *testing.T) {
	g := newGroup(t)
	reset := g.either("RESET MASTER", "RESET BINARY LOGS AND GTIDS")
	g.must(g.primary(), strings.Repeat("INSERT INTO shop.orders VALUES ();", 20))
	for _, on := range []func() *member{g.primary, g.standby} {
		was, m := g.state(), on()
		want := g.must(g.primary(), "SELECT count(*) FROM shop.orders")
		if _, err := g.run(m, reset); errorCode(err) != 0 { // the server may restart before it responds
			t.Fatal(err)
		}
		if m == g.members[was.Primary] {
			if _, err := g.run(m, "INSERT INTO shop.orders VALUES ()"); err == nil {
				want = fmt.Sprint(driver.Number(want) + 1)
			}
			g.eventually("a new timeline, which tells the two logs apart", func() error {
				if g.state().Timeline == was.Timeline {
					return errors.New("there is none")
				}
				return nil
			})
		}
		g.protected()
		g.expect(g.primary, "SELECT count(*) >= "+want+" FROM shop.orders", "1")
		g.switchOver()
	}
}

func TestLogIsResetWithoutStandby(t *testing.T) {
	g := newGroup(t)
	const count, insert = "SELECT count(*) FROM shop.orders", "INSERT INTO shop.orders VALUES ();"
	g.expect(g.standby, count, "0")
	g.mu.Lock()
	g.durability = holdfast.DurabilityPreferred
	g.mu.Unlock()
	g.standby().offline.Store(true)
	g.eventually("the database is unprotected", func() error {
		if g.state().Protected {
			return errors.New("it is not")
		}
		return nil
	})
	g.must(g.primary(), strings.Repeat(insert, 200))
	was := g.state()
	time.Sleep(2 * driver.SlowPoll) // lets the manager see the longer log
	// Until the manager notices, these commits use the numbers of the standby's transactions again.
	if _, err := g.run(g.primary(), g.either("RESET MASTER;", "RESET BINARY LOGS AND GTIDS;")+strings.Repeat(insert, 30)); err != nil {
		t.Log(err) // the server may restart before it responds
	}
	g.eventually("the primary has restarted", func() error {
		if db := g.state(); db.Replica == was.Replica || !db.Open {
			return errors.New("it has not: " + db.Reason)
		}
		return nil
	})
	if g.state().Timeline == was.Timeline {
		t.Error("the timeline has not ended")
	}
	g.must(g.primary(), strings.Repeat(insert, 30))
	g.standby().offline.Store(false)
	g.protected()
	if got, want := g.must(g.standby(), count), g.must(g.primary(), count); got != want {
		t.Errorf("the standby has %s orders, want %s", got, want)
	}
}

// The dump is from another replicated database, so it has accounts with the same names and other passwords.
func TestDumpOfAllDatabasesIsLoaded(t *testing.T) {
	g := newGroup(t)
	client := func(program string, args ...string) *exec.Cmd {
		return exec.Command(program, append([]string{"--no-defaults", "-uroot", "--socket=" + filepath.Join(g.primary().dir, "socket")}, args...)...)
	}
	dump, err := client(g.either("mariadb-dump", "mysqldump"), "--all-databases", "--single-transaction").Output()
	if err != nil {
		t.Fatal(err)
	}
	text := string(dump)
	secret := g.either("json_value(priv, '$.authentication_string') FROM mysql.global_priv WHERE user = 'holdfast_manager'", "@@server_uuid")
	for _, column := range []string{secret, "'holdfast_1_b'"} { // make these differ from the running server's
		value := g.must(g.primary(), "SELECT "+column)
		text = strings.ReplaceAll(text, value, value[:len(value)-4]+"0000")
	}
	if g.engine == holdfast.MySQL {
		marker, _, _ := strings.Cut(g.must(g.primary(), "SELECT gtid_subtract(@@gtid_executed, concat(@@server_uuid, ':1-999'))"), ":")
		text = strings.ReplaceAll(text, marker, marker[:len(marker)-4]+"0000")
	}
	// A member that was a standby has its position in a table.
	text = strings.Replace(text, "LOCK TABLES `gtid_slave_pos` WRITE;", fmt.Sprintf("INSERT INTO gtid_slave_pos VALUES (0, 9999, %d, 9999); LOCK TABLES `gtid_slave_pos` WRITE;", timelineIDs+9), 1)
	last := strings.LastIndex(text, "UNLOCK TABLES;") + len("UNLOCK TABLES;")
	load := client(g.either("mariadb", "mysql"))
	load.Stdin = strings.NewReader(text[:last] + g.either("", "DO sleep(30);") + "CREATE TABLE shop.late AS SELECT 7 AS n;" + text[last:])
	if out, err := load.CombinedOutput(); err != nil {
		t.Fatalf("load the dump: %v: %s", err, out)
	}
	g.expect(g.primary, g.either("SELECT count(*) FROM mysql.gtid_slave_pos", "SELECT 0"), "0")
	g.expect(g.standby, "SELECT n FROM shop.late", "7")
	g.switchOver()
	g.must(g.primary(), "FLUSH PRIVILEGES")
	g.switchOver()
}

func TestAppCreatesTriggersAndFunctions(t *testing.T) {
	g := newGroup(t)
	g.must(g.primary(), "CREATE USER app; GRANT ALL ON shop.* TO app")
	db, err := sql.Open("mysql", "app@unix("+g.primary().dir+"/socket)/shop")
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	for _, statement := range []string{"CREATE TRIGGER t BEFORE INSERT ON orders FOR EACH ROW SET @n = 1", "CREATE FUNCTION f() RETURNS int RETURN 7"} {
		if _, err := db.Exec(statement); err != nil {
			t.Fatal(err)
		}
	}
	g.expect(g.standby, "SELECT shop.f()", "7")
}

// Without a key, the standby scans the table for each row that the transaction changes.
func TestLongTransactionIsAppliedOnce(t *testing.T) {
	g := newGroup(t)
	g.must(g.primary(), "CREATE TABLE shop.big (n int); INSERT INTO shop.big VALUES (1);"+
		strings.Repeat("INSERT INTO shop.big SELECT n + (SELECT count(*) FROM shop.big) FROM shop.big;", 14))
	g.expect(g.standby, "SELECT count(*) FROM shop.big", "16384")
	standby := g.standby()
	const process = "SELECT @@server_id" // random for each start
	before := g.must(standby, process)
	g.must(g.primary(), "UPDATE shop.big SET n = -n")
	begun := time.Now()
	g.mu.Lock()
	g.db.Epoch++
	g.db.Phase, g.db.Since, g.db.Open, g.db.Replica, g.db.Successor = holdfast.DatabaseSealing, begun, false, "", "b"
	g.mu.Unlock()
	g.expect(func() *member { return standby }, "SELECT count(*) FROM shop.big WHERE n < 0", "16384")
	t.Log("applied after", time.Since(begun))
	if id := g.must(standby, process); id != before && id != fmt.Sprint(timelineIDs+2) {
		t.Error("the standby was restarted")
	}
	if time.Since(begun) > 5*time.Second && !g.reported(standby, "applying") {
		t.Error("the standby reported no progress")
	}
	g.protected()
}
