package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/hub"
	"github.com/holdfast/holdfast/test/netlab"
)

// bank is an app with a database service db and a client container, on a cluster.
type bank struct {
	app
	engine
	segment *netlab.Segment

	// Parts of the Compose file.
	mounts   string // of db, after that of its data
	keys     string // of db, if they do not change
	volume   string // the definition of the data volume
	sections string // at the top level
}

// replicated returns the keys that make db a replicated database.
func (b *bank) replicated() string {
	return "x-holdfast: {database: " + string(b.name) + "}\n    deploy: {replicas: 3}"
}

var managerWarning = regexp.MustCompile(`level=WARN .*process=holdfast.*`)

// newBank prepares the app on s, without deploying it.
func newBank(t *testing.T, s *netlab.Segment, e engine) *bank {
	t.Helper()
	b := &bank{app: app{s.Nodes[0], t.TempDir()}, engine: e, segment: s, mounts: "./init.sql:/docker-entrypoint-initdb.d/init.sql"}
	b.Own(b.dir) // the init script is on this node only
	if e.save == nil {
		b.run("image", "import", hubImages(t, hub.SaveServers))
	} else {
		saved, err := e.save(t.Context(), imageCache(t), t.TempDir(), *serverDir)
		if err != nil {
			t.Fatal(err)
		}
		b.run("image", "import", saved)
	}
	t.Cleanup(func() {
		if t.Failed() {
			netlab.Attach(t, b.Try(b.Dir, "logs", "--app", "bank", "--tail", "60", "db").Out)
		} else if warnings := managerWarning.FindAllString(b.Try(b.Dir, "logs", "--app", "bank", "db").Out, 20); warnings != nil {
			t.Log(strings.Join(warnings, "\n"))
		}
	})
	script := "CREATE TABLE ledger (id bigint PRIMARY KEY); CREATE TABLE inits AS SELECT now() AS at;"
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
    environment: &env %s
    volumes: [data:%s, %s]
    ports: ["15432:%d"]
    %s
  client:
    image: %[1]s
    command: [sleep, inf]
    init: true
    environment: *env
    deploy: {mode: global}
volumes:
  data: %[7]s
%s
`, b.image, b.env, b.dataDir, b.mounts, b.port, more, b.volume, b.sections))
}

// query runs a statement at host from a client container, and returns the rows.
func (b *bank) query(host, statement string) string {
	b.T.Helper()
	return strings.TrimSpace(b.run(b.queryArgs(host, statement)...))
}

func (b *bank) queryArgs(host, statement string) []string {
	args := []string{"exec", "client"}
	for _, arg := range b.client {
		args = append(args, strings.Replace(arg, "HOST", host, 1))
	}
	return append(args, statement)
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
		if db = s.Database; db == nil || !db.Open || db.Risk != "" || db.Successor != "" || len(db.Voters) != standbys || len(db.Sync) != standbys || s.Ready != standbys+1 {
			return n.Explain("db", "status", "--app", s.App)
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
	// status, if set, is told of each commit.
	status atomic.Pointer[statusWatch]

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
	conn, err := w.connect(ctx, n)
	if err != nil {
		return
	}
	defer conn.close()
	for ; err == nil; time.Sleep(pause) {
		c := commit{id: w.next.Add(1), sent: time.Now()}
		limited, cancel := context.WithTimeout(ctx, 15*time.Second)
		c.timeline, err = conn.insert(limited, c.id)
		if cancel(); err == nil {
			w.mu.Lock()
			c.acked = time.Now()
			w.commits = append(w.commits, c)
			w.mu.Unlock()
			if status := w.status.Load(); status != nil {
				status.served("commits through " + n.Name)
			}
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
		conn, err := w.connect(w.T.Context(), n)
		if err != nil {
			return err
		}
		defer conn.close()
		ids, err = conn.ids(w.T.Context())
		return err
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

// A single database server becomes replicated, survives the power cut of its primary's node, is updated and drained, and becomes
// a single server again. Clients commit through all nodes the whole time.
func TestDatabaseFailover(t *testing.T) {
	for _, name := range []holdfast.DatabaseEngine{holdfast.Postgres, holdfast.MariaDB, holdfast.MySQL} {
		t.Run(string(name), func(t *testing.T) {
			t.Parallel() // with each other only
			testFailover(t, engineOf(t, name))
		})
	}
}

func testFailover(t *testing.T, e engine) {
	b := newBank(t, three(t), e)
	b.describe("")
	b.run("up")
	w := b.startTellers(1, 20*time.Millisecond)
	w.awaitCommits("at first")
	inits := b.query("db", "SELECT * FROM inits")

	b.describe(b.replicated())
	w.during("turning replication on", func() { b.run("up") })
	primary, others := b.protected(b.Node, 2)
	for host, want := range map[string]string{"db": "0", "db-ro": "1"} {
		if got := b.query(host, b.standby); got != want {
			t.Errorf("%s is a standby: %q", host, got)
		}
	}

	if r := b.Try(b.dir, b.queryArgs("db-ro", "INSERT INTO ledger VALUES (0)")...); r.Code == 0 || !strings.Contains(r.Err, "read-only") {
		t.Errorf("a superuser writes on a standby: exit %d: %s", r.Code, r.Err)
	}

	if b.name == holdfast.Postgres { // the roles in a dump of another replicated database, whose manager has another password
		b.run("exec", "db", "sh", "-c", `pg_dumpall --roles-only | sed "/^ALTER ROLE holdfast_manager/s/PASSWORD '[^']*'/PASSWORD 'other'/" >/tmp/roles.sql &&
			grep -q "PASSWORD 'other'" /tmp/roles.sql && psql -qf /tmp/roles.sql`)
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

	if b.name == holdfast.Postgres {
		b.query("db", "ALTER SYSTEM SET max_connections = 120")
		w.during("a switchover to a higher limit", func() { // it restarts the old primary, whose standbys then lack the limit
			b.run("db", "switchover")
			b.protected(b.Node, 2)
			b.run("db", "switchover", "--node", primary.Name)
		})
		b.query("db", "CREATE TABLE raised AS SELECT current_setting('max_connections')")
		b.Eventually(time.Minute, "the standbys replay again", func() error {
			const replayed = "SELECT count(*) FROM pg_stat_replication, raised WHERE current_setting = '120' AND replay_lsn >= pg_current_wal_lsn() - 1024"
			if got := b.query("db", replayed); got != "2" {
				return errors.New(got + " do")
			}
			return nil
		})
		b.protected(b.Node, 2)
	}

	b.describe(b.replicated() + "\n    command: " + b.option)
	w.during("an update", func() { b.run("up", "--no-deps", "db") })
	updated, _ := b.protected(b.Node, 2)
	if got := b.run("db", "shell", "--", b.shell, b.tuned); got != "500\n" || updated == primary {
		t.Errorf("after the update, the option is %q, and the primary moved from %s to %s", got, primary.Name, updated.Name)
	}

	if b.name != holdfast.Postgres {
		b.query("db", "ALTER USER holdfast_manager IDENTIFIED BY 'from another server'") // the next steps need it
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

	b.mounts = "" // the primary may have moved to a node that lacks it
	b.describe("")
	_, others = b.protected(b.Node, 2)
	w.during("turning replication off", func() {
		for _, n := range others { // the primary stops while commits wait for a standby
			b.signalServer(n, "STOP")
		}
		b.run("up", "--no-deps", "db")
	})
	w.stop()
	w.mustAudit(b.Node)
	if got := b.query("db", "SELECT * FROM inits"); got != inits {
		t.Errorf("the init script ran again: %q, then %q", inits, got)
	}
	if b.name != holdfast.Postgres {
		b.query("db", "CREATE USER admin; GRANT ALL ON *.* TO admin") // root has all of its privileges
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
