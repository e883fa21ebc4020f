package e2e

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/cookiejar"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

var (
	chaosCount = flag.Int("chaos", 0, "number of faults in TestAClusterSurvivesChaos; above 20, it also runs PostgreSQL and changes the members")
	chaosSeed  = flag.Uint64("chaosseed", 1, "seed of the random faults")
	chaosOnly  = flag.String("chaosonly", "", "make only these faults, in order: any of demote,shrink,remove,replace,wipe,corrupt,full,recover")
)

// chaosApp has a stateless service, a singleton service, and a service with owned sessions. A file
// lock shared by all nodes detects two instances of the singleton.
const chaosApp = `name: shop
services:
  web: &server
    x-holdfast: &held
      go: {dir: %[1]q, package: ./test/e2e/server}
      kind: stateless
      route: {path: /hello, port: 8080, strip: true}
      health: {readiness: {http: {port: 8080, path: /healthz}, interval: 500ms, timeout: 1s}}
    stop_grace_period: 5s
    deploy: {replicas: 6}
  sole:
    <<: *server
    x-holdfast: {<<: *held, kind: stateful, route: {path: /sole, port: 8080, strip: true}}
    environment: [ALONE=/shared/lock]
    volumes: [{type: bind, source: %[2]q, target: /shared, x-holdfast: {shared: true}}]
    deploy: {replicas: 1}
  room:
    <<: *server
    x-holdfast: {<<: *held, sessions: owned, route: {path: /room, port: 8080, strip: true}}
    deploy: {replicas: 2}
`

// chaosReplicas is the desired replica count of each service.
var chaosReplicas = map[string]int{"web": 6, "sole": 1, "room": 2}

// Faults hit three nodes one at a time: two-way and one-way partitions, packet loss, and then
// seeded random faults. A stateful slot never has two owners, owned sessions keep counting, and no
// acknowledged write to the cluster state is lost. The cluster recovers soon after each fault, and
// the recovery times are logged.
func TestAClusterSurvivesChaos(t *testing.T) {
	if *chaosCount == 0 && *chaosOnly == "" {
		t.Skip("a long fault run: make run SUITE=chaos")
	}
	s, whole := netlab.Cluster(t, 3), *chaosCount > 20
	for _, n := range s.Nodes {
		n.LimitDisk("2g")
	}
	startAll(t, s)
	c := newChaos(t, s)
	var l *ledger
	if whole {
		l = newLedger(deployPlainArcade(t, s.Nodes[0]))
	}
	c.settle()
	t.Logf("go test ./test/e2e -run %s -chaos %d -chaosseed %d", t.Name(), *chaosCount, *chaosSeed)
	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for _, v := range c.visitors {
		clients.Go(func() { v.run(ctx) })
	}
	for _, n := range s.Nodes {
		clients.Go(func() { c.browse(ctx, n) })
	}
	if l != nil {
		clients.Go(func() { l.run(ctx) })
	}
	var took []time.Duration
	for i, f := range c.faults(whole) {
		mended := f.Do()
		c.settle()
		took = append(took, time.Since(mended))
		t.Logf("  %d: whole again after %s", i+1, took[i].Round(10*time.Millisecond))
		if t.Failed() {
			break
		}
	}
	if l != nil {
		l.waitCommitted("after all faults")
	}
	cancel()
	clients.Wait()
	if l != nil {
		l.check("all faults")
	}
	slices.Sort(took)
	t.Logf("whole again after a fault: median %s, longest %s", took[len(took)/2].Round(10*time.Millisecond), took[len(took)-1].Round(10*time.Millisecond))
}

// chaos is a cluster under test and its invariants.
type chaos struct {
	t        *testing.T
	segment  *netlab.Segment
	shared   string // directory of the sole service's lock
	visitors []*roamingClient
	status   *statusWatch
	round    int
}

func newChaos(t *testing.T, s *netlab.Segment) *chaos {
	t.Helper()
	c := &chaos{t: t, segment: s, shared: filepath.Join(s.Nodes[0].Dir, "shared")}
	if err := errors.Join(os.Mkdir(c.shared, 0o700), os.Chmod(c.shared, 0o777)); err != nil {
		t.Fatal(err)
	}
	deploy(t, s.Nodes[0], fmt.Sprintf(chaosApp, repository(t), c.shared))
	c.status = watchStatus(t, s)
	for i := range 6 {
		v := newWanderer(t, s.Nodes, i)
		v.served = func() { c.status.served(fmt.Sprint("session ", i)) }
		c.visitors = append(c.visitors, v)
	}
	return c
}

// browse requests the stateless and the singleton service through n's gateway until ctx is canceled.
func (c *chaos) browse(ctx context.Context, n *netlab.Node) {
	for pause.For(ctx, 250*time.Millisecond) == nil {
		for _, path := range []string{"/hello/", "/sole/"} {
			if _, err := (app{Node: n}).get(path); err == nil {
				c.status.served(path + " through " + n.Name)
			}
		}
	}
}

// faults returns the fixed faults that target the leader, followed by seeded random ones.
func (c *chaos) faults(whole bool) []netlab.Fault {
	if *chaosOnly != "" {
		return c.named(strings.Split(*chaosOnly, ","))
	}
	kinds := slices.Clone(sessionFaults)
	hold, lossy := 3*time.Second, 5*time.Second
	if whole {
		hold, lossy = 10*time.Second, 30*time.Second
		more := c.stateFaults()
		for _, name := range slices.Sorted(maps.Keys(more)) {
			kinds = append(kinds, more[name])
		}
	}
	s := c.segment
	lead, _, rest := choose(s, expectMembers(c.t, s.Nodes[0], 3), true)
	other, heal := rest[0], func() { s.Heal() }
	list := []netlab.Fault{
		{Text: "the leader and another are cut apart", Node: lead, Hold: hold, Break: func() { s.Cut(lead, other); s.Cut(other, lead) }, Mend: heal},
		{Text: "what the leader sends to another is dropped", Node: lead, Hold: hold, Break: func() { s.Cut(lead, other) }, Mend: heal},
		{Text: "what another sends to the leader is dropped", Node: lead, Hold: hold, Break: func() { s.Cut(other, lead) }, Mend: heal},
		{Text: "the leader loses 50% of its packets", Node: lead, Hold: lossy, Break: func() { s.Lose(50, lead) }, Mend: heal},
	}
	if *faultPattern != "" {
		list = nil
	}
	for _, f := range randomFaults(s, *chaosSeed, *chaosCount-len(list), kinds...) {
		list = append(list, f)
	}
	return list
}

// named draws one fault for each name of stateFaults.
func (c *chaos) named(names []string) (list []netlab.Fault) {
	r := rand.New(rand.NewPCG(*chaosSeed, 0))
	for _, name := range names {
		kind := c.stateFaults()[name]
		if kind == nil {
			c.t.Fatalf("-chaosonly: no fault is named %q", name)
		}
		f := kind(c.segment, r)
		f.Hold = 3 * time.Second
		list = append(list, f)
	}
	return list
}

// settle waits until the cluster has recovered, and fails the test if an invariant was ever
// violated.
func (c *chaos) settle() {
	c.t.Helper()
	c.round++
	for _, n := range c.segment.Nodes {
		n.Eventually(2*time.Minute, "the cluster is whole, as "+n.Name+" sees it", func() error { return c.checkHealthy(n) })
	}
	c.awaitCounts()
	c.status.awaitAll()
	if two, err := os.ReadFile(filepath.Join(c.shared, "lock.two")); err == nil {
		c.t.Errorf("the slot of a stateful service has two owners: %s", two)
	}
}

// awaitCounts waits until each session's counter has advanced.
func (c *chaos) awaitCounts() {
	c.t.Helper()
	for _, v := range c.visitors {
		if v.counted.Load() == 0 { // it does not run yet
			continue
		}
		enough := v.counted.Load() + 2
		c.segment.Nodes[0].Eventually(time.Minute, "a session counts on", func() error {
			if v.counted.Load() < enough {
				return fmt.Errorf("it stays at %d", v.counted.Load())
			}
			return nil
		})
	}
}

// checkHealthy checks that a node sees a healthy cluster and has all earlier writes.
func (c *chaos) checkHealthy(n *netlab.Node) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Second)
	defer cancel()
	client := api.Dial(n.Socket())
	defer client.Close()
	v, err := client.Cluster(ctx)
	if err != nil {
		return err
	}
	if v.Voters != 3 || v.Leader == "" {
		return fmt.Errorf("%d nodes decide, %q leads", v.Voters, v.Leader)
	}
	for _, other := range v.Nodes {
		st := other.Status
		if !works(st) {
			return fmt.Errorf("node %s is %s %s", other.Name, st.Liveness, st.Degraded.Reason)
		}
		if was, now := fmt.Sprint(c.round-1), st.Labels["round"]; c.round > 1 && now != was && now != fmt.Sprint(c.round) {
			return fmt.Errorf("the state says round %q of node %s, %s was acknowledged", now, other.Name, was)
		}
	}
	if err := sessionVoters(n, 3); err != nil {
		return err
	}
	for service, want := range chaosReplicas {
		list, err := client.Replicas(ctx, "shop", service, false)
		if err != nil {
			return err
		}
		if len(list) != want || slices.ContainsFunc(list, func(r api.ReplicaView) bool { return !r.Status.Ready || r.Desired != holdfast.Run }) {
			return fmt.Errorf("%d replicas of %s, or not all are ready", len(list), service)
		}
	}
	for _, path := range []string{"/hello/", "/sole/"} {
		if _, err := (app{Node: n}).get(path); err != nil {
			return fmt.Errorf("GET %s: %w", path, err)
		}
	}
	_, err = client.LabelNode(ctx, n.Name, map[string]string{"round": fmt.Sprint(c.round)})
	return err
}

// roamingClient increments its own session's counter through any node that responds.
type roamingClient struct {
	t       *testing.T
	clients []*http.Client // of the nodes
	at      int            // the node that responded last
	served  func()         // called after each increment
	counted atomic.Int64
	open    int64 // requests without a response, which may have been applied
}

func newWanderer(t *testing.T, nodes []*netlab.Node, at int) *roamingClient {
	t.Helper()
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	v := &roamingClient{t: t, at: at}
	for _, n := range nodes {
		client := n.Client()
		client.Jar, client.Timeout = jar, 5*time.Second
		v.clients = append(v.clients, client)
	}
	return v
}

func (v *roamingClient) run(ctx context.Context) {
	pace := time.NewTicker(50 * time.Millisecond)
	defer pace.Stop()
	for {
		select {
		case <-pace.C:
		case <-ctx.Done():
			return
		}
		if err := v.count(); err != nil {
			v.at++
		}
	}
}

// count increments the counter. It checks that no acknowledged value repeats and that no increment
// happens without a request.
func (v *roamingClient) count() error {
	resp, err := v.clients[v.at%len(v.clients)].Post("http://127.0.0.1/room/count", "", nil)
	if err != nil {
		v.open++
		return err
	}
	defer resp.Body.Close()
	var n int64
	if resp.StatusCode != http.StatusOK {
		v.open++
		return fmt.Errorf("answered %d", resp.StatusCode)
	}
	if _, err := fmt.Fscan(resp.Body, &n); err != nil {
		v.open++
		return err
	}
	before := v.counted.Load()
	if n <= before || n > before+1+v.open {
		v.t.Errorf("a session has counted to %d after %d, with %d requests that were not answered", n, before, v.open)
	}
	v.open -= n - before - 1
	v.counted.Store(n)
	v.served()
	return nil
}

// No request fails while a node is drained under load through every gateway, including its own. The node's disk then turns read-only.
func TestANodeIsDrainedUnderLoad(t *testing.T) {
	s := three(t)
	a := deploy(t, s.Nodes[0], serverApp(t, 6, `VERSION=one`, ""))
	a.waitReady("web", 6)
	v := expectMembers(t, a.Node, 3)
	leads, drained, _ := choose(s, v, true)
	a.underLoadAt(s.Nodes, 50, "/slow?ms=20", func() {
		begin := time.Now()
		a.run("node", "drain", leads.Name)
		a.Eventually(time.Minute, "six replicas are ready elsewhere, and none is left", func() error {
			ready := a.ready("web")
			if len(ready) != 6 || len(a.replicas("web", false)) != 6 || slices.ContainsFunc(ready, func(r api.ReplicaView) bool { return r.Node == drained }) {
				return fmt.Errorf("%d are ready", len(ready))
			}
			return nil
		})
		t.Logf("drain → all replicas of the node run elsewhere: %s", time.Since(begin).Round(10*time.Millisecond))
		a.run("node", "undrain", leads.Name)
		a.Eventually(2*time.Minute, "it has replicas again", func() error {
			if !slices.ContainsFunc(a.ready("web"), func(r api.ReplicaView) bool { return r.Node == drained }) {
				return errors.New("none")
			}
			return nil
		})
	})
	avoidsAReadOnlyNode(a, leads, drained)
}

// avoidsAReadOnlyNode checks that n, whose ID is id, gets no replicas while it cannot create containers, and keeps those that it has.
func avoidsAReadOnlyNode(a app, n *netlab.Node, id string) {
	awaitState := func(want string) {
		a.Eventually(time.Minute, n.Name+" is "+want, func() error {
			if out := a.run("node", "ls"); strings.Contains(out, "containers is read-only") != (want == "degraded") {
				return errors.New(out)
			}
			return nil
		})
	}
	dir := filepath.Join(n.DataDir(), "containers")
	n.Output("mount", "--rbind", dir, dir)
	a.Eventually(time.Minute, "the remount succeeds", func() error { // it fails while the agent has a file open for writing
		return n.Command("mount", "-o", "remount,bind,ro", dir).Run()
	})
	awaitState("degraded")
	since := time.Now()
	a.run("scale", "web=9")
	kept := slices.DeleteFunc(a.waitReady("web", 9), func(r api.ReplicaView) bool { return r.Node != id })
	if len(kept) == 0 || slices.ContainsFunc(kept, func(r api.ReplicaView) bool { return r.Created.After(since) }) {
		a.T.Errorf("the degraded node has %+v", kept)
	}
	n.Output("mount", "-o", "remount,bind,rw", dir)
	awaitState("healthy")
}
