package e2e

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

// three starts a cluster of three members.
func three(t *testing.T) *netlab.Segment {
	t.Helper()
	s := netlab.Cluster(t, 3)
	startAll(t, s)
	return s
}

// startAll makes one cluster of three nodes.
func startAll(t *testing.T, s *netlab.Segment) {
	t.Helper()
	s.StartAgents()
	for _, n := range s.Nodes {
		expectMembers(t, n, 3)
	}
	s.Nodes[0].Eventually(3*time.Minute, "all nodes take replicas: becoming a member starts an agent anew", func() error {
		for _, n := range expectMembers(t, s.Nodes[0], 3).Nodes {
			if st := n.Status; st.Liveness != "" && st.Liveness != holdfast.Alive || time.Now().Before(st.CooldownUntil) {
				return fmt.Errorf("node %s is %q, calm at %s", n.Name, st.Liveness, st.CooldownUntil)
			}
		}
		return nil
	})
}

// A service is spread over three nodes, and one loses power under load. Its replicas are
// rescheduled, and clients of the other gateways see no errors. The timings are logged for the
// benchmarks page. A service whose registry only the lost node could use is rescheduled too.
func TestADeadNodesReplicasAreRescheduled(t *testing.T) {
	for _, leads := range []bool{false, true} {
		t.Run(map[bool]string{true: "the leader", false: "another"}[leads], func(t *testing.T) { loseNode(t, leads) })
	}
}

func loseNode(t *testing.T, leads bool) {
	s := three(t)
	a := deploy(t, s.Nodes[0], serverApp(t, 6, `VERSION=one`, ""))
	a.waitReady("web", 6)
	nodes := map[string]int{}
	for _, r := range a.ready("web") {
		nodes[r.Node]++
	}
	if len(nodes) != 3 {
		t.Fatalf("six replicas are not spread over three nodes: %v", nodes)
	}
	reachAll(t, a, a.ready("web"))
	lost, lostID, rest := choose(s, expectMembers(t, a.Node, 3), leads)
	private := deployFromPrivateRegistry(a, lost, rest)
	a.Node = rest[0]
	a.underLoadAt(rest, 50, "/slow?ms=20", func() {
		l := loss{off: time.Now()}
		lost.PowerOff()
		a.Eventually(2*time.Minute, "six replicas on the two that are left", func() error { return l.look(a, lostID) })
		l.log(t, leads)
	})
	private.Eventually(time.Minute, "the private image runs on another node", func() error {
		if ready := private.ready("private"); len(ready) != 1 || ready[0].Node == lostID {
			return fmt.Errorf("ready: %+v", ready)
		}
		return nil
	})
	var view api.ClusterView
	a.Eventually(time.Minute, "the node counts as dead", func() (err error) {
		if view, err = clusterOf(a.Node); err != nil {
			return err
		}
		for _, n := range view.Nodes {
			if n.ID == lostID && !n.Status.Dead() {
				return fmt.Errorf("it is %q", n.Status.Liveness)
			}
		}
		return nil
	})
}

// loss is the timeline of events after a node lost power.
type loss struct {
	off, led, suspect, dead, placed, started, ready time.Time
}

// look returns an error until six replicas are ready on the remaining nodes.
func (l *loss) look(a app, lost string) error {
	client := api.Dial(a.Socket())
	defer client.Close()
	if v, err := client.Cluster(a.T.Context()); err == nil && l.led.IsZero() && v.Leader != "" && v.Leader != lost {
		l.led = time.Now()
	}
	ready := 0
	for _, r := range a.replicas("web", false) {
		if !r.Status.Ready || r.Node == lost {
			continue
		}
		ready++
		if r.Created.After(l.off) {
			l.placed, l.started, l.ready = latest(l.placed, r.Created), latest(l.started, r.Status.Started), latest(l.ready, r.Status.ReadyAt)
		}
	}
	if ready < 6 {
		return fmt.Errorf("%d", ready)
	}
	for e, err := range client.Events(a.T.Context(), api.EventsRequest{Tail: -1}) {
		switch {
		case err != nil:
			return err
		case e.Node != lost || e.Time.Before(l.off):
		case e.Type == holdfast.NodeSuspected:
			l.suspect = e.Time
		case e.Type == holdfast.NodeLost:
			l.dead = e.Time
		}
	}
	return nil
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func (l *loss) log(t *testing.T, led bool) {
	since := func(at time.Time) time.Duration { return at.Sub(l.off).Round(10 * time.Millisecond) }
	if led {
		t.Logf("power off → another node leads: %s", since(l.led))
	}
	t.Logf("power off → suspect %s, dead %s, its replicas placed elsewhere %s, started %s, ready %s",
		since(l.suspect), since(l.dead), since(l.placed), since(l.started), since(l.ready))
}

// reachAll runs the per-replica commands on replicas of all nodes, through one node.
func reachAll(t *testing.T, a app, replicas []api.ReplicaView) {
	t.Helper()
	client := api.Dial(a.Socket())
	defer client.Close()
	for usage, err := range client.Stats(t.Context(), "", "web", time.Second, 1) {
		if err != nil || len(usage.Replicas) != len(replicas) {
			t.Errorf("readings of %d replicas, %v; there are %d", len(usage.Replicas), err, len(replicas))
		}
	}
	for _, r := range replicas {
		tar, err := client.CopyFrom(t.Context(), r.ID, "/etc/hosts")
		if err != nil {
			t.Fatalf("copy from %s: %v", r.ID, err)
		}
		if text, err := io.ReadAll(tar); err != nil || len(text) == 0 {
			t.Errorf("copy from %s: %d bytes, %v", r.ID, len(text), err)
		}
		tar.Close()
		conn, err := client.Forward(t.Context(), r.ID, 8080)
		if err != nil {
			t.Fatalf("forward to %s: %v", r.ID, err)
		}
		fmt.Fprint(conn, "GET /healthz HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")
		if text, err := io.ReadAll(conn); err != nil || !strings.HasPrefix(string(text), "HTTP/1.1 200") {
			t.Errorf("through a forwarded port of %s: %q, %v", r.ID, text, err)
		}
		conn.Close()
		p, err := client.Exec(t.Context(), r.ID, api.ExecSpec{Args: []string{"/nothing-there"}})
		if err == nil {
			_, err = p.Wait()
			p.Close()
		}
		if err == nil || !strings.Contains(err.Error(), "nothing-there") {
			t.Errorf("exec in %s: %v", r.ID, err)
		}
	}
}

// choose returns the leader or a follower, its ID, and the other nodes.
func choose(s *netlab.Segment, v api.ClusterView, leads bool) (lost *netlab.Node, id string, rest []*netlab.Node) {
	for _, n := range v.Nodes {
		for _, on := range s.Nodes {
			switch {
			case n.Name != on.Name:
			case lost == nil && (n.ID == v.Leader) == leads:
				lost, id = on, n.ID
			default:
				rest = append(rest, on)
			}
		}
	}
	return lost, id, rest
}

// A stateful replica's node is partitioned. The replica is killed before its replacement starts,
// and exactly one runs after the partition heals.
func TestNeverTwoOwnersOfASlot(t *testing.T) {
	t.Parallel()
	s := three(t)
	compose := strings.Replace(serverApp(t, 1, `VERSION=one`, ""), "x-holdfast:\n", "x-holdfast:\n      kind: stateful\n", 1)
	a := deploy(t, s.Nodes[0], compose)
	owner := a.waitReady("web", 1)[0]
	for _, n := range s.Nodes {
		n.Eventually(time.Minute, n.Name+" keeps a copy of the image", func() error {
			if r := n.Try(n.Dir, "image", "ls"); !strings.Contains(r.Out, "holdfast.local/shop/web") {
				return fmt.Errorf("it has %s%s", r.Out, r.Err)
			}
			return nil
		})
	}
	cut := s.Nodes[0]
	for _, n := range expectMembers(t, a.Node, 3).Nodes {
		for _, on := range s.Nodes {
			if n.ID == owner.Node && n.Name == on.Name {
				cut = on
			}
		}
	}
	asked := s.Nodes[0]
	if asked == cut {
		asked = s.Nodes[1]
	}
	rest := app{asked, a.dir}
	begin := time.Now()
	s.Isolate(cut)
	rest.Eventually(2*time.Minute, "another owner", func() error {
		for _, r := range rest.ready("web") {
			if r.ID != owner.ID {
				return nil
			}
		}
		v, err := clusterOf(asked)
		for _, n := range v.Nodes {
			err = errors.Join(err, fmt.Errorf("node %s shows epoch %d: %+v", n.Name, n.Epoch, n.Status))
		}
		return errors.Join(fmt.Errorf("none is ready, %s leads", v.Leader), err)
	})
	took := time.Since(begin)
	if out, err := cut.Command("kill", "-0", fmt.Sprint(owner.Status.PID)).CombinedOutput(); err == nil {
		t.Errorf("the slot has two owners: process %d of %s runs on the node that is cut off: %s", owner.Status.PID, owner.ID, out)
	}
	t.Logf("cut off → another owner is ready: %s", took.Round(10*time.Millisecond))
	s.Heal()
	rest.Eventually(2*time.Minute, "the node is back and there is one owner", func() error {
		for _, n := range expectMembers(t, asked, 3).Nodes {
			if n.ID == owner.Node && n.Status.Liveness != "" && n.Status.Liveness != "alive" {
				return fmt.Errorf("the node is %s", n.Status.Liveness)
			}
		}
		return rest.counts("web", 1)
	})
}

// A node is partitioned for 30 s while all replicas of a service are replaced. After the partition
// heals, its containers resolve only the new addresses, and the service's virtual IP routes to them
// (moby/moby#53141). The convergence time is logged.
func TestDNSConvergesAfterALongCut(t *testing.T) {
	variantOf(t, TestNeverTwoOwnersOfASlot)
	t.Parallel()
	s := three(t)
	cut, _, rest := choose(s, expectMembers(t, s.Nodes[0], 3), false)
	a := deploy(t, rest[0], fmt.Sprintf(`name: shop
services:
  api:
    x-holdfast: {go: {dir: %[1]q, package: ./test/e2e/server}}
    deploy: {replicas: 2, update_config: {monitor: 1s}, placement: {constraints: [node.hostname != %[2]s]}}
  asker: # its node will count as dead, and it is to end: a signal that it takes no notice of leaves it time to ask
    x-holdfast: {go: {dir: %[1]q, package: ./test/e2e/server}}
    stop_signal: SIGWINCH
    stop_grace_period: 2m
    deploy: {placement: {constraints: [node.hostname == %[2]s]}}
`, repository(t), cut.Name))
	asker := "http://" + a.waitReady("asker", 1)[0].Addresses["default"].String() + ":8080"
	ask := func(path string) string {
		out, _ := cut.Command("curl", "-fsSm", "1", asker+path).CombinedOutput() // the output describes any failure
		return string(out)
	}
	addresses := func() string {
		var lines []string
		for _, r := range a.waitReady("api", 2) {
			lines = append(lines, r.Addresses["default"].String()+"\n")
		}
		slices.Sort(lines)
		return strings.Join(lines, "")
	}
	name := func() (string, error) { return ask("/lookup?name=tasks.api"), nil }
	before := addresses()
	a.becomes("the name before the cut", before, name)

	s.Isolate(cut)
	long := time.After(30 * time.Second)
	a.run("restart", "api")
	after := addresses()
	<-long
	if stale, _ := name(); stale == after {
		t.Fatalf("the cut has kept nothing from the node: %q", stale)
	}
	mended := s.Heal()
	a.becomes("the name after the cut", after, name)
	t.Logf("mended → the name is right: %s", time.Since(mended).Round(10*time.Millisecond))
	a.becomes("the service's address", "", func() (string, error) { return ask("/to/api:8080/healthz"), nil })
	t.Logf("mended → the service's address leads there: %s", time.Since(mended).Round(10*time.Millisecond))
}

// The agent on a stateful replica's node is stopped for longer than a lease, as in an upgrade. The
// replica keeps running, and the node is never declared dead.
func TestAgentMayStopLongerThanItsLease(t *testing.T) {
	t.Parallel()
	s := three(t)
	compose := strings.Replace(serverApp(t, 1, `VERSION=one`, ""), "x-holdfast:\n", "x-holdfast:\n      kind: stateful\n", 1)
	a := deploy(t, s.Nodes[0], compose)
	owner := a.waitReady("web", 1)[0]
	on, rest := nodeOf(t, s, owner.Node)
	on.StopAgent()
	begin := time.Now()
	still := app{rest[0], a.dir}
	still.Eventually(time.Minute, "three leases' time has passed", func() error {
		if time.Since(begin) < 3*liveness.DefaultLease {
			return errors.New("not yet")
		}
		return nil
	})
	on.StartAgent()
	still.Eventually(time.Minute, "the node is alive", func() error {
		for _, n := range expectMembers(t, rest[0], 3).Nodes {
			if n.ID == owner.Node && n.Status.Liveness != "" && n.Status.Liveness != "alive" {
				return fmt.Errorf("the node is %s", n.Status.Liveness)
			}
		}
		return nil
	})
	if now := still.waitReady("web", 1)[0]; now.ID != owner.ID || now.Status.PID != owner.Status.PID {
		t.Errorf("replica %s, process %d, is %s, %d now", owner.ID, owner.Status.PID, now.ID, now.Status.PID)
	}
	if events := still.run("events"); strings.Contains(events, "dead") {
		t.Errorf("the node was taken for dead:\n%s", events)
	}
}

// The agent of a fenced replica's node crashes, and stays away for longer than the default lease. With a longer lease the replica runs
// all the time. TestSafetyPredictsEachFault has the replicas that need no lease.
func TestAgentMayCrashWithLongLease(t *testing.T) {
	variantOf(t, TestAgentMayStopLongerThanItsLease)
	t.Parallel()
	const lease = 30 * time.Second
	s := netlab.Cluster(t, 3)
	s.StartAgents("--lease", lease.String())
	leads, id, rest := choose(s, expectMembers(t, s.Nodes[0], 3), true)
	leads.Holdfast(leads.Dir, "node", "label", leads.Name, "run=yes")
	compose := strings.Replace(serverApp(t, 1, `VERSION=one`, "      placement: {constraints: [node.labels.run == yes]}\n"), "x-holdfast:\n", "x-holdfast:\n      kind: stateful\n", 1)
	a := deploy(t, leads, compose)
	owner := a.waitReady("web", 1)[0]
	a.Eventually(time.Minute, "the replica is fenced by the configured lease", func() error {
		for _, n := range expectMembers(t, rest[0], 3).Nodes {
			if n.ID == id && (owner.Pinned || n.Lease.Std() != lease || len(n.Status.Witnesses) != 3 || n.Epoch != n.Status.Epoch) {
				return fmt.Errorf("pinned: %t, node: %+v", owner.Pinned, n)
			}
		}
		return nil
	})
	netlab.Fault{Text: "the leader's agent is killed", Node: leads, Hold: 3 * liveness.DefaultLease, Break: leads.KillAgent, Mend: leads.StartAgain}.Do()
	for _, n := range s.Nodes {
		expectMembers(t, n, 3)
	}
	if now := a.waitReady("web", 1)[0]; !sameReplica(now, owner) || leads.Command("kill", "-0", fmt.Sprint(owner.Status.PID)).Run() != nil {
		t.Errorf("replica %s was killed: %s", owner.ID, a.run("events"))
	}
}
