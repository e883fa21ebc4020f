package e2e

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

var (
	databaseFaults = flag.Int("dbfaults", 2, "number of random faults in TestDatabaseSurvivesFaults; `make run SUITE=db-faults`")
	databaseDisk   = flag.String("dbdisk", ".", "the directory of each node's data that is on the disk that fails, such as volumes")
	databaseSeed   = flag.Uint64("dbseed", 1, "seed of those faults")
	databaseLong   = flag.Bool("dblong", false, "run the database tests that are too slow for CI")
)

func skipUnlessLong(t *testing.T, target string) {
	t.Helper()
	if !*databaseLong {
		t.Skip("it takes long: make " + target)
	}
}

// replicatedBank deploys the app with three members on three nodes.
func replicatedBank(t *testing.T, s *netlab.Segment) *bank {
	t.Helper()
	b := newBank(t, s, engineOf(t, holdfast.DatabaseEngine(*engineName)))
	b.describe(b.replicated())
	b.run("up")
	b.protected(b.Node, 2)
	return b
}

// TestDatabaseSurvivesFaults breaks the primary's disk and network under concurrent transactions, and then injects random faults.
// After each, all three members must be back, with every acknowledged row.
func TestDatabaseSurvivesFaults(t *testing.T) {
	t.Parallel()
	s := netlab.Cluster(t, 3)
	for _, n := range s.Nodes {
		n.AddDisk(*databaseDisk, "4g") // each failover leaves a few log segments behind
	}
	startAll(t, s)
	b := replicatedBank(t, s)
	w := b.startTellers(2, 20*time.Millisecond)
	w.status.Store(watchStatus(t, s))
	w.keepsASlowPrimary()
	w.replacesADegradedPrimary("a hung disk", "does not complete writes", (*netlab.Node).HangDisk)
	w.replacesADegradedPrimary("a broken container network", "cannot reach containers", s.BreakContainerNetwork)
	w.reportsPartitionedStandbys()
	if *databaseLong {
		w.replacesAFullPrimary()
	}

	t.Logf("seed %d", *databaseSeed)
	for i, fault := range randomFaults(s, *databaseSeed, *databaseFaults,
		b.primaryLosesPower, b.primaryIsCutOff, b.serverHangs, b.serverDies, b.secondFaultInPromotion, b.secondFaultInClone, allLosePower,
	) {
		w.during(fmt.Sprintf("fault %d", i), func() {
			fault.Do()
			w.status.Load().awaitAll()
			b.protected(b.Node, 2)
		})
		w.mustAudit(b.Node)
	}
	t.Logf("%d transactions were acknowledged, and none is lost; %s", len(w.acknowledged()), b.run("db", "status"))
}

// keepsASlowPrimary checks that a primary whose disk takes 200 ms for each write is neither replaced nor reported.
func (w *tellers) keepsASlowPrimary() {
	primary, _ := w.protected(w.Node, 2)
	w.during("a slow disk", func() {
		netlab.Fault{
			Text: "the primary's disk is slow", Node: primary, Hold: 10 * time.Second, // longer than a disk may hang
			Break: func() { primary.SlowDisk(200 * time.Millisecond) }, Mend: primary.MendDisk,
		}.Do()
	})
	if now, _ := w.protected(w.Node, 2); now != primary || strings.Contains(w.run("events"), "degraded") {
		w.T.Errorf("the primary was on %s and is on %s:\n%s", primary.Name, now.Name, w.run("events"))
	}
}

// replacesADegradedPrimary checks that commits resume while a fault lasts, that the status gives its reason, and that the node returns.
func (w *tellers) replacesADegradedPrimary(what, reason string, fault func(*netlab.Node)) {
	primary, others := w.protected(w.Node, 2)
	at := app{others[0], w.dir}
	w.during(what, func() {
		fault(primary)
		if now, _ := w.protected(at.Node, 1); now == primary {
			w.T.Fatalf("the primary is still on %s", primary.Name)
		}
	})
	for _, command := range []string{"node ls", "cluster status", "alerts"} {
		if out := at.run(strings.Fields(command)...); !strings.Contains(out, "degraded") || !strings.Contains(out, reason) {
			w.T.Errorf("holdfast %s does not show %s:\n%s", command, what, out)
		}
	}
	primary.MendDisk()
	w.segment.Heal()
	w.protected(at.Node, 2)
	w.mustAudit(at.Node)
}

// replacesAFullPrimary checks that commits resume while the primary's disk stays full.
func (w *tellers) replacesAFullPrimary() {
	primary, others := w.protected(w.Node, 2)
	at := app{others[0], w.dir}
	was := at.service("db").Database.Primary
	w.during("a full disk", func() {
		primary.FillDisk()
		at.Eventually(time.Minute, "another node has the primary", func() error {
			if db := at.service("db").Database; db.Primary == was || !db.Open {
				return at.Explain("db", "status", "--app", "bank")
			}
			return nil
		})
	})
	primary.FreeDisk()
	w.protected(at.Node, 2)
	w.mustAudit(at.Node)
}

// reportsPartitionedStandbys checks that no status promises a failover while the standbys, which both still stream, cannot reach each other.
func (w *tellers) reportsPartitionedStandbys() {
	primary, standbys := w.protected(w.Node, 2)
	w.segment.Cut(standbys[0], standbys[1])
	for command, want := range map[string]string{
		"alerts": "NetworkPartition", "node ls": "cannot reach", "cluster status": "tolerates no member failure", "db status": "at risk", "safety": "repair the network between",
	} {
		primary.Eventually(time.Minute, "holdfast "+command+" shows the partition", func() error {
			if r := primary.Try(w.dir, strings.Fields(command)...); !strings.Contains(r.Out+r.Err, want) {
				return errors.New(r.Out + r.Err)
			}
			return nil
		})
	}
	w.segment.Heal()
	w.status.Load().awaitAll()
	w.protected(primary, 2)
	w.mustAudit(primary)
}

func (b *bank) primaryLosesPower(*netlab.Segment, *rand.Rand) netlab.Fault {
	n, _ := b.protected(b.Node, 2)
	return netlab.Fault{Text: "the primary on " + n.Name + " loses power", Node: n, Break: n.PowerOff, Mend: func() { netlab.PowerOn(n) }}
}

func (b *bank) primaryIsCutOff(s *netlab.Segment, _ *rand.Rand) netlab.Fault {
	n, _ := b.protected(b.Node, 2)
	return netlab.Fault{Text: "the primary on " + n.Name + " is cut off", Node: n, Break: func() { s.Isolate(n); time.Sleep(2 * time.Second) }, Mend: func() { s.Heal() }}
}

// signalServer sends a signal to all database server processes of n, if there are any.
func (b *bank) signalServer(n *netlab.Node, signal string) {
	n.Output("sh", "-c", "pkill -"+signal+" -x "+b.process+"; true")
}

func (b *bank) serverHangs(s *netlab.Segment, r *rand.Rand) netlab.Fault {
	n, long := s.Nodes[r.IntN(len(s.Nodes))], time.Duration(r.IntN(2))*12*time.Second
	return netlab.Fault{
		Text: fmt.Sprintf("the server on %s hangs for %v, and then", n.Name, long), Node: n,
		Break: func() { b.signalServer(n, "STOP"); time.Sleep(long) }, Mend: func() { b.signalServer(n, "CONT") },
	}
}

func (b *bank) serverDies(s *netlab.Segment, r *rand.Rand) netlab.Fault {
	n := s.Nodes[r.IntN(len(s.Nodes))]
	return netlab.Fault{Text: "the server on " + n.Name + " is killed", Node: n, Break: func() { b.signalServer(n, "KILL") }, Mend: func() {}}
}

// secondFaultInPromotion kills the primary, and cuts the power of another node about when one is promoted.
func (b *bank) secondFaultInPromotion(_ *netlab.Segment, r *rand.Rand) netlab.Fault {
	primary, others := b.protected(b.Node, 2)
	n, delay := others[r.IntN(2)], time.Duration(r.IntN(400))*time.Millisecond
	return netlab.Fault{
		Text: fmt.Sprintf("the primary on %s is killed, and %v later %s loses power", primary.Name, delay, n.Name), Node: n,
		Break: func() { b.signalServer(primary, "KILL"); time.Sleep(delay); n.PowerOff() }, Mend: func() { netlab.PowerOn(n) },
	}
}

// secondFaultInClone rebuilds a standby, and meanwhile cuts the power of any node.
func (b *bank) secondFaultInClone(s *netlab.Segment, r *rand.Rand) netlab.Fault {
	_, others := b.protected(b.Node, 2)
	standby, n, delay := others[r.IntN(2)], s.Nodes[r.IntN(len(s.Nodes))], time.Duration(r.IntN(1200))*time.Millisecond
	return netlab.Fault{
		Text: fmt.Sprintf("the standby on %s is rebuilt, and %v later %s loses power", standby.Name, delay, n.Name), Node: n,
		Break: func() {
			b.Eventually(time.Minute, "a rebuild is accepted", func() error { // the last fault may still cause an election
				if r := b.Try(b.dir, "db", "rebuild", "--force", "--node", standby.Name); r.Code != 0 {
					return errors.New(r.Err)
				}
				return nil
			})
			time.Sleep(delay)
			n.PowerOff()
		},
		Mend: func() { netlab.PowerOn(n) },
	}
}

// allLosePower brings two nodes back, which are a quorum, and then the third.
func allLosePower(s *netlab.Segment, r *rand.Rand) netlab.Fault {
	order := slices.Clone(s.Nodes)
	r.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	return netlab.Fault{
		Text: "all nodes lose power, and " + order[2].Name + " returns last", Node: order[0],
		Break: func() {
			for _, n := range order {
				n.PowerOff()
			}
		},
		Mend: func() { netlab.PowerOn(order[:2]...); time.Sleep(4 * time.Second); netlab.PowerOn(order[2]) },
	}
}

// TestDatabaseCheckerFindsBrokenBuilds shows that the fault test can fail: with one safety measure removed from the PostgreSQL
// driver, its audit reports a violation.
func TestDatabaseCheckerFindsBrokenBuilds(t *testing.T) {
	skipUnlessLong(t, "db-mutants")
	for name, c := range map[string]struct {
		file, line, replacement string
		fault                   func(s *netlab.Segment, primary *netlab.Node) netlab.Fault
	}{
		// Commits wait for the local disk only.
		"asynchronous replication": {
			"settings.go", "if len(nodes) == 0 {", "if true {",
			func(s *netlab.Segment, primary *netlab.Node) netlab.Fault {
				return netlab.Fault{Text: "the primary is cut off", Node: primary, Break: func() { s.Isolate(primary) }, Mend: func() { s.Heal() }}
			},
		},
		// Standbys report their position, but keep replicating from the old primary.
		"a skipped seal": {
			"seal.go", "at, err := e.detach(ctx)",
			`rows, err := e.query(ctx, "SELECT pg_last_wal_receive_lsn()"); at := holdfast.DatabasePosition{Timeline: o.Timeline}; if err == nil { at.Offset = parseLSN(rows[0][0]) }`,
			func(_ *netlab.Segment, primary *netlab.Node) netlab.Fault {
				return netlab.Fault{Text: "the primary's agent dies", Node: primary, Break: primary.KillAgent, Mend: primary.StartAgain}
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, broken := netlab.Cluster(t, 3), buildWith(t, "internal/database/postgres/"+c.file, c.line, c.replacement)
			for _, n := range s.Nodes {
				n.Program = broken
			}
			startAll(t, s)
			b := replicatedBank(t, s)
			w := b.startTellers(2, 5*time.Millisecond)
			for i := range 10 {
				primary, _ := b.protected(b.Node, 2)
				fault := c.fault(s, primary)
				fault.Hold = 6 * time.Second
				w.during("the fault", func() { fault.Do() })
				if err := w.audit(b.otherThan(primary)); err != nil {
					t.Logf("after fault %d, the checker reports: %v", i+1, err)
					return
				}
			}
			t.Error("the checker finds nothing")
		})
	}
}

// buildWith builds holdfast with one piece of a source file replaced, and returns the binary's path.
func buildWith(t *testing.T, file, old, replacement string) string {
	t.Helper()
	dir, file := t.TempDir(), filepath.Join(repository(t), file)
	source, err := os.ReadFile(file)
	if err != nil || strings.Count(string(source), old) != 1 {
		t.Fatalf("%s must contain %q once: %v", file, old, err)
	}
	changed, overlay, binary := filepath.Join(dir, "changed.go"), filepath.Join(dir, "overlay.json"), filepath.Join(dir, "holdfast")
	if err := errors.Join(
		os.WriteFile(changed, []byte(strings.Replace(string(source), old, replacement, 1)), 0o600),
		os.WriteFile(overlay, fmt.Appendf(nil, `{"Replace": {%q: %q}}`, file, changed), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	build := exec.Command("go", "build", "-overlay", overlay, "-o", binary, "github.com/holdfast/holdfast/cmd/holdfast")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return binary
}

func TestCheckCommitsFindsViolations(t *testing.T) {
	at := func(seconds int64) time.Time { return time.Unix(seconds, 0) }
	first, second := commit{1, "00000001", at(1), at(2)}, commit{2, "00000002", at(3), at(4)}
	for want, err := range map[string]error{
		"<nil>":         checkCommits([]commit{first, second, {3, "00000001", at(1), at(5)}}, []int64{1, 2, 3}),
		"1 of 2":        checkCommits([]commit{first, second}, []int64{2}),
		"two primaries": checkCommits([]commit{first, second, {3, "00000001", at(5), at(6)}}, []int64{1, 2, 3}),
	} {
		if !strings.HasPrefix(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

// With the agents of two nodes dead, the primary keeps committing, because its standbys respond.
func TestDatabaseServesWithoutQuorum(t *testing.T) {
	skipUnlessLong(t, "db-failover")
	b := replicatedBank(t, three(t))
	_, standbys := b.protected(b.Node, 2)
	w := b.startTellers(1, 20*time.Millisecond)
	w.during("the loss of quorum", func() {
		for _, n := range standbys {
			n.KillAgent()
		}
		time.Sleep(15 * time.Second) // several leases
	})
	standbys[0].StartAgain()
	standbys[1].StartAgain()
	b.protected(b.Node, 2)
	w.mustAudit(b.Node)
}

// The primary's node returns without its disk, and a standby that was ahead of the other does not return. Holdfast promotes
// the standby that is behind only when told to.
func TestDatabaseForcedPromotion(t *testing.T) {
	skipUnlessLong(t, "db-failover")
	b := replicatedBank(t, three(t))
	primary, standbys := b.protected(b.Node, 2)
	behind, ahead := standbys[0], standbys[1]
	w := b.startTellers(1, 20*time.Millisecond)
	w.awaitCommits("at first")
	safe := w.acknowledged()
	w.awaitCommits("until both standbys have those")
	behind.PowerOff()
	w.awaitCommits("with one standby")
	ahead.PowerOff()
	primary.PowerOff()
	if err := os.RemoveAll(filepath.Join(primary.DataDir(), "volumes", "bank_data")); err != nil {
		t.Fatal(err)
	}
	netlab.PowerOn(behind, primary)
	at := app{behind, b.dir}
	at.Eventually(time.Minute, "the status names the remedy", func() error {
		if status := at.Try(at.dir, "db", "status").Out; !strings.Contains(status, "db promote") || !strings.Contains(status, "sealed") {
			return errors.New(status)
		}
		return nil
	})
	stuck := len(w.acknowledged())
	if r := at.Try(at.dir, "db", "promote", "--node", behind.Name); r.Code == 0 || !strings.Contains(r.Out+r.Err, "lost") {
		t.Errorf("without confirmation: exit %d: %s%s", r.Code, r.Out, r.Err)
	}
	if time.Sleep(10 * time.Second); len(w.acknowledged()) != stuck {
		t.Fatal("a standby that is behind was promoted automatically")
	}

	promoted := make(chan netlab.Result)
	go func() { promoted <- at.Try(at.dir, "db", "promote", "--node", behind.Name, "--force") }()
	at.Eventually(time.Minute, "the node without a volume is rebuilt", func() error {
		if r := at.Try(at.dir, "db", "rebuild", "--node", primary.Name, "--force"); r.Code != 0 {
			return errors.New(r.Err)
		}
		return nil
	})
	if r := <-promoted; r.Code != 0 {
		t.Fatalf("db promote: exit %d: %s", r.Code, r.Err)
	}
	w.awaitCommits("after the promotion")
	netlab.PowerOn(ahead)
	if now, _ := b.protected(behind, 2); now != behind {
		t.Errorf("the primary is on %s", now.Name)
	}
	w.stop()
	w.commits = slices.Concat(safe, w.commits[stuck:])
	w.mustAudit(behind)
	if events := at.run("events"); !strings.Contains(events, "diverged") {
		t.Errorf("the log that was given up was not kept:\n%s", events)
	}
}

// The primary loses power right after it has committed a transaction of 100 MB.
func TestDatabaseKeepsALargeTransaction(t *testing.T) {
	skipUnlessLong(t, "db-failover")
	b := replicatedBank(t, three(t))
	primary, others := b.protected(b.Node, 2)
	w := b.startTellers(1, 20*time.Millisecond)
	b.query("db", "CREATE TABLE digits (d int PRIMARY KEY); INSERT INTO digits VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9);"+
		"CREATE TABLE large (id int PRIMARY KEY, filler text)")
	w.during("a large transaction and a power cut", func() {
		b.query("db", "INSERT INTO large SELECT a.d + 10*b.d + 100*c.d + 1000*d.d + 10000*e.d, repeat('x', 1000) FROM digits a, digits b, digits c, digits d, digits e")
		primary.PowerOff()
	})
	netlab.PowerOn(primary)
	b.protected(others[0], 2)
	if got := b.query("db", "SELECT count(*) FROM large"); got != "100000" {
		t.Errorf("it has %s rows", got)
	}
	w.mustAudit(b.Node)
}
