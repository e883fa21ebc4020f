package e2e

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/test/hub"
	"github.com/holdfast/holdfast/test/netlab"
)

var postgres18 = flag.String("postgres18", "", "installation of PostgreSQL 18 that the database tests use instead of Debian's server; `make db-postgres18`")

// bank is an app with a PostgreSQL service db and a client container, on a cluster.
type bank struct {
	app
	segment    *netlab.Segment
	image      string
	dataDir    string // where the volume is mounted
	initScript string // mount
}

const replicatedLines = "x-holdfast: {database: postgres}\n    deploy: {replicas: 3}"

// newBank prepares the app on s, without deploying it.
func newBank(t *testing.T, s *netlab.Segment) *bank {
	t.Helper()
	b := &bank{app{s.Nodes[0], t.TempDir()}, s, "postgres:17", "/var/lib/postgresql/data", "./init.sql:/docker-entrypoint-initdb.d/init.sql"}
	b.Own(b.dir) // the init script is on this node only
	if *postgres18 == "" {
		b.run("image", "import", hubImages(t))
	} else {
		saved, err := hub.SavePostgres(t.Context(), t.TempDir(), t.TempDir(), *postgres18)
		if err != nil {
			t.Fatal(err)
		}
		b.run("image", "import", saved)
		b.image, b.dataDir = "postgres:18", "/var/lib/postgresql"
	}
	script := "CREATE TABLE ledger (id bigint PRIMARY KEY); CREATE TABLE inits AS SELECT now();"
	if err := os.WriteFile(filepath.Join(b.dir, "init.sql"), []byte(script), 0o644); err != nil {
		t.Fatal(err)
	}
	return b
}

// describe writes the Compose file, with more keys for db.
func (b *bank) describe(more string) {
	b.write(fmt.Sprintf(`name: bank
services:
  db:
    image: %s
    environment: {POSTGRES_USER: teller, POSTGRES_PASSWORD: secret, POSTGRES_DB: bank}
    volumes: [data:%s, %s]
    ports: ["15432:5432"]
    %s
  client:
    image: %[1]s
    command: [sleep, inf]
    init: true
    environment: {PGUSER: teller, PGPASSWORD: secret, PGDATABASE: bank}
    deploy: {mode: global}
volumes:
  data:
`, b.image, b.dataDir, b.initScript, more))
}

// at returns the app as the CLI on n sees it.
func (b *bank) at(n *netlab.Node) app { return app{n, n.Dir} }

// protected waits until n sees an open database with the given number of synchronous standbys, and returns its primary's node.
func (b *bank) protected(n *netlab.Node, standbys int) (primary *netlab.Node, others []*netlab.Node) {
	b.T.Helper()
	var db *holdfast.Database
	var v api.ClusterView
	n.Eventually(3*time.Minute, fmt.Sprintf("the database has %d standbys", standbys), func() (err error) {
		if v, err = clusterOf(n); err != nil { // without quorum, its state may be old
			return err
		}
		s := b.at(n).service("db")
		if db = s.Database; db == nil || !db.Open || db.Successor != "" || len(db.Voters) != standbys || len(db.Sync) != standbys || s.Ready != standbys+1 {
			return errors.New(n.Try(n.Dir, "db", "status", "--app", "bank").Out)
		}
		return nil
	})
	for _, node := range v.Nodes {
		at := b.segment.Nodes[slices.IndexFunc(b.segment.Nodes, func(n *netlab.Node) bool { return n.Name == node.Name })]
		if node.ID == db.Primary {
			primary = at
		} else {
			others = append(others, at)
		}
	}
	return primary, others
}

func connectBank(ctx context.Context, n *netlab.Node) (*pgx.Conn, error) {
	cfg, err := pgx.ParseConfig("host=127.0.0.1 port=15432 user=teller password=secret dbname=bank sslmode=disable connect_timeout=10")
	if err != nil {
		return nil, err
	}
	cfg.DialFunc = n.Dial
	return pgx.ConnectConfig(ctx, cfg)
}

// commit is one acknowledged transaction.
type commit struct {
	id          int64
	timeline    string
	sent, acked time.Time
}

// tellers insert rows through every node's published port, and remember which were acknowledged.
type tellers struct {
	*bank
	next atomic.Int64
	stop func()

	mu      sync.Mutex
	commits []commit // in the order of their acknowledgment
}

func (b *bank) startTellers(perNode int, pause time.Duration) *tellers {
	w := &tellers{bank: b}
	ctx, cancel := context.WithCancel(b.T.Context())
	var running sync.WaitGroup
	for _, n := range b.segment.Nodes {
		for range perNode {
			running.Go(func() {
				for ctx.Err() == nil {
					w.session(ctx, n, pause)
					time.Sleep(20 * time.Millisecond)
				}
			})
		}
	}
	w.stop = func() { cancel(); running.Wait() }
	b.T.Cleanup(w.stop)
	return w
}

// session commits until its connection fails.
func (w *tellers) session(ctx context.Context, n *netlab.Node, pause time.Duration) {
	conn, err := connectBank(ctx, n)
	if err != nil {
		return
	}
	defer conn.Close(ctx)
	for ; err == nil; time.Sleep(pause) {
		c := commit{id: w.next.Add(1), sent: time.Now()}
		limited, cancel := context.WithTimeout(ctx, 15*time.Second)
		err = conn.QueryRow(limited, "INSERT INTO ledger VALUES ($1) RETURNING left(pg_walfile_name(pg_current_wal_insert_lsn()), 8)", c.id).Scan(&c.timeline)
		if cancel(); err == nil {
			w.mu.Lock()
			c.acked = time.Now()
			w.commits = append(w.commits, c)
			w.mu.Unlock()
		}
	}
}

func (w *tellers) acknowledged() []commit {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.commits)
}

func (w *tellers) awaitCommits(when string) {
	w.T.Helper()
	enough := len(w.acknowledged()) + 20
	w.Eventually(2*time.Minute, "transactions commit "+when, func() error {
		if n := len(w.acknowledged()); n < enough {
			return fmt.Errorf("%d of %d did", n, enough)
		}
		return nil
	})
}

// during runs work while transactions commit, waits until they commit again, and returns the longest time without a commit.
func (w *tellers) during(what string, work func()) (gap time.Duration) {
	w.T.Helper()
	w.awaitCommits("before " + what)
	first := len(w.acknowledged())
	work()
	w.awaitCommits("after " + what)
	all := w.acknowledged()
	for i := first; i < len(all); i++ {
		gap = max(gap, all[i].acked.Sub(all[i-1].acked))
	}
	w.T.Logf("%s: no commit for %v", what, gap.Round(time.Millisecond))
	return gap
}

// audit returns an error if the database that n routes to lacks an acknowledged row, or if two primaries have committed.
func (w *tellers) audit(n *netlab.Node) error {
	w.T.Helper()
	commits := w.acknowledged()
	var ids []int64
	n.Eventually(2*time.Minute, "the ledger can be read", func() error {
		conn, err := connectBank(w.T.Context(), n)
		if err != nil {
			return err
		}
		defer conn.Close(w.T.Context())
		return conn.QueryRow(w.T.Context(), "SELECT array_agg(id ORDER BY id) FROM ledger").Scan(&ids)
	})
	return checkCommits(commits, ids)
}

// checkCommits checks commits against the sorted IDs that the database has.
func checkCommits(commits []commit, ids []int64) error {
	first := map[string]time.Time{} // acknowledgment of each timeline
	lost := 0
	for _, c := range commits {
		if _, found := slices.BinarySearch(ids, c.id); !found {
			lost++
		}
		for timeline, at := range first {
			if timeline > c.timeline && at.Before(c.sent) {
				return fmt.Errorf("two primaries: row %d was committed on timeline %s after one on %s", c.id, c.timeline, timeline)
			}
		}
		if first[c.timeline].IsZero() {
			first[c.timeline] = c.acked
		}
	}
	if lost > 0 {
		return fmt.Errorf("%d of %d acknowledged rows are lost", lost, len(commits))
	}
	return nil
}

func (w *tellers) mustAudit(n *netlab.Node) {
	w.T.Helper()
	if err := w.audit(n); err != nil {
		w.T.Fatal(err)
	}
}

// A single PostgreSQL becomes replicated, survives the power cut of its primary's node, is updated and drained, and becomes
// a single server again. Clients commit through all nodes the whole time.
func TestDatabaseFailover(t *testing.T) {
	b := newBank(t, three(t))
	b.describe("")
	b.run("up")
	w := b.startTellers(1, 20*time.Millisecond)
	inits := b.run("exec", "client", "psql", "-h", "db", "-Atc", "TABLE inits")

	b.describe(replicatedLines)
	w.during("turning replication on", func() { b.run("up") })
	primary, others := b.protected(b.Node, 2)
	for host, want := range map[string]string{"db": "f\n", "db-ro": "t\n"} {
		if got := b.run("exec", "client", "psql", "-h", host, "-Atc", "SELECT pg_is_in_recovery()"); got != want {
			t.Errorf("%s is in recovery: %q", host, got)
		}
	}

	w.during("a power cut of the primary's node", func() {
		b.segment.Isolate(primary) // first, so that it writes what no standby gets
		time.Sleep(200 * time.Millisecond)
		primary.PowerOff()
	})
	w.mustAudit(others[0])
	b.segment.Heal()
	primary.Boot()
	primary.StartAgain()
	primary, _ = b.protected(others[0], 2)

	b.describe(replicatedLines + "\n    command: [postgres, -c, work_mem=5MB]")
	w.during("an update", func() { b.run("up", "--no-deps", "db") })
	updated, _ := b.protected(b.Node, 2)
	if got := b.run("db", "shell", "--", "-Atc", "SHOW work_mem"); got != "5MB\n" || updated == primary {
		t.Errorf("after the update, work_mem is %q, and the primary moved from %s to %s", got, primary.Name, updated.Name)
	}

	w.during("a drain", func() {
		b.run("node", "drain", updated.Name)
		primary, _ = b.protected(b.Node, 1)
	})
	if primary == updated {
		t.Errorf("the primary is on the drained node %s", primary.Name)
	}
	b.run("node", "undrain", updated.Name)
	b.protected(b.Node, 2)
	w.during("a switchover", func() { b.run("db", "switchover", "--node", b.otherThan(primary).Name) })
	b.protected(b.Node, 2)
	if got := b.run("drill", "db"); !strings.Contains(got, "lost 0 of ") || strings.Contains(got, "lost 0 of 0") {
		t.Errorf("the drill reports:\n%s", got)
	}

	b.initScript = "" // the primary may have moved to a node that lacks it
	b.describe("")
	w.during("turning replication off", func() { b.run("up", "--no-deps", "db") })
	w.stop()
	w.mustAudit(b.Node)
	if got := b.run("exec", "client", "psql", "-h", "db", "-Atc", "TABLE inits"); got != inits {
		t.Errorf("the init script ran again: %q, then %q", inits, got)
	}
	b.run("down", "--volumes")
	if got := b.run("volume", "ls"); strings.Contains(got, "bank_data") {
		t.Errorf("down --volumes leaves:\n%s", got)
	}
}

// otherThan returns the last node that is not n.
func (b *bank) otherThan(n *netlab.Node) *netlab.Node {
	others := slices.DeleteFunc(slices.Clone(b.segment.Nodes), func(other *netlab.Node) bool { return other == n })
	return others[len(others)-1]
}
