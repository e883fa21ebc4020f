package e2e

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

var (
	databaseFaults = flag.Int("dbfaults", 0, "number of faults in TestDatabaseSurvivesFaults; `make db-faults`")
	databaseSeed   = flag.Uint64("dbseed", 1, "seed of those faults")
	failovers      = flag.Int("failovers", 0, "number of failovers and switchovers that TestDatabaseWriteGap measures; `make db-gap`")
)

// replicatedBank deploys the app with three members on three nodes.
func replicatedBank(t *testing.T, s *netlab.Segment) *bank {
	t.Helper()
	b := newBank(t, s, engineOf(t, holdfast.DatabaseEngine(*engineName)))
	b.describe(b.replicated())
	b.run("up")
	b.protected(b.Node, 2)
	return b
}

// TestDatabaseSurvivesFaults injects random faults under concurrent transactions. After each, all three members must be back,
// with every acknowledged row.
func TestDatabaseSurvivesFaults(t *testing.T) {
	if *databaseFaults == 0 {
		t.Skip("it takes long: make db-faults")
	}
	s := netlab.Cluster(t, 3)
	for _, n := range s.Nodes {
		n.LimitDisk("2g")
	}
	startAll(t, s)
	b := replicatedBank(t, s)
	w := b.startTellers(2, 20*time.Millisecond)
	t.Logf("seed %d", *databaseSeed)
	for i, fault := range s.Faults(*databaseSeed,
		netlab.CutPower, netlab.AgentDies, netlab.AgentHangs, netlab.CutOff, netlab.CutLink, netlab.CutOneWay, netlab.LosePackets, netlab.DiskFull,
		b.primaryLosesPower, b.primaryIsCutOff, b.serverHangs, b.serverDies, b.secondFaultInPromotion, b.secondFaultInClone, allLosePower,
	) {
		w.during(fmt.Sprintf("fault %d", i), func() {
			fault.Do()
			b.protected(b.Node, 2)
		})
		if w.mustAudit(b.Node); i == *databaseFaults {
			break
		}
	}
	t.Logf("%d transactions were acknowledged, and none is lost; %s", len(w.acknowledged()), b.run("db", "status"))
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

// TestDatabaseWriteGap measures how long clients of the published port cannot commit.
func TestDatabaseWriteGap(t *testing.T) {
	if *failovers == 0 {
		t.Skip("it is a measurement: make db-gap")
	}
	b := replicatedBank(t, three(t))
	w := b.startTellers(1, 5*time.Millisecond)
	gaps := map[string][]time.Duration{}
	for range *failovers {
		primary, others := b.protected(b.Node, 2)
		gaps["power cut"] = append(gaps["power cut"], w.during("a power cut", primary.PowerOff))
		netlab.PowerOn(primary)
		b.protected(others[0], 2)
		gaps["switchover"] = append(gaps["switchover"], w.during("a switchover", func() { b.run("db", "switchover") }))
	}
	w.mustAudit(b.Node)
	for what, all := range gaps {
		slices.Sort(all)
		t.Logf("%s: median %.2f s, from %.2f to %.2f s, in %d runs", what, all[len(all)/2].Seconds(), all[0].Seconds(), all[len(all)-1].Seconds(), len(all))
	}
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
