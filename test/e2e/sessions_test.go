package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
	"github.com/holdfast/holdfast/test/npmtest"
)

// visitor is a client of examples/shop that tracks its expected cart.
type visitor struct {
	app
	client *http.Client
	path   string // of the shop
	bought int
}

// visit logs in at the shop at path.
func visit(a app, path, user string) *visitor {
	a.T.Helper()
	jar, err := cookiejar.New(nil)
	if err != nil {
		a.T.Fatal(err)
	}
	v := &visitor{app: a, client: a.Client(), path: path}
	v.client.Jar = jar
	a.Eventually(time.Minute, "the visitor is logged in", func() error { _, err := v.post("/login", "user", user); return err })
	return v
}

func (v *visitor) post(path, key, value string) (cart map[string]int, err error) {
	resp, err := v.client.PostForm("http://127.0.0.1"+v.path+path, url.Values{key: {value}})
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("POST %s: answered %d", path, resp.StatusCode)
	}
	var seen struct{ Cart map[string]int }
	if path == "/cart" {
		err = json.NewDecoder(resp.Body).Decode(&seen)
	}
	return seen.Cart, err
}

// buys adds an article to the cart and checks that all earlier ones are there. Only acknowledged
// requests count, because a failed one may or may not have been applied.
func (v *visitor) buys(article string) {
	v.T.Helper()
	v.Eventually(time.Minute, "the visitor buys "+article, func() error {
		cart, err := v.post("/cart", "article", article)
		if err != nil {
			return err
		}
		if cart[article] <= v.bought {
			v.T.Fatalf("%d × %s are in the cart, there were %d before", cart[article], article, v.bought)
		}
		v.bought = cart[article]
		return nil
	})
}

// shops are the services of examples/shop that are tested on three nodes, by their paths.
var shops = map[string]string{"web": "", "express": "/express"}

// shop returns the Compose file of examples/shop with one of its services and the given replica
// count.
func shop(t *testing.T, service string, replicas int) string {
	t.Helper()
	npmtest.OnPath(t)
	text, err := os.ReadFile(filepath.Join(repository(t), "examples/shop/compose.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	head, services, _ := strings.Cut(string(text), "services:\n")
	for compose := range strings.SplitSeq(services, "\n\n") {
		if strings.Contains("\n"+compose, "\n  "+service+":\n") {
			return head + "services:\n" + strings.NewReplacer(
				"go: ./server", fmt.Sprintf("go: {dir: %q, package: ./server}", filepath.Join(repository(t), "examples/shop")),
				"node: ./express", fmt.Sprintf("node: %q", filepath.Join(repository(t), "examples/shop/express")),
				"replicas: 2", fmt.Sprint("replicas: ", replicas)).Replace(compose) + "\n"
		}
	}
	t.Fatalf("examples/shop has no service %s", service)
	return ""
}

// On one node, the cart stays available without the agent, and survives a session store crash and a
// power cut.
func TestNoSessionIsLostOnOneNode(t *testing.T) {
	variantOf(t, TestNoSessionIsLostWithItsNode)
	a := deploy(t, started(t), shop(t, "web", 2))
	a.waitReady("web", 2)
	v := visit(a, "", "ada")
	v.buys("tea")
	if plan := a.run("plan", "--force-recreate"); !strings.Contains(plan, "sessions of service web (1 live)") {
		t.Errorf("the plan of a rollout does not say how many sessions there are:\n%s", plan)
	}
	if plan := a.run("plan", "--scale", "web=3"); strings.Contains(plan, "sessions") {
		t.Errorf("a plan that ends no replica speaks of sessions:\n%s", plan)
	}
	drill := func(path string) (string, error) {
		return a.inside("drill", "web", "--url", "http://127.0.0.1"+path)
	}
	if out, err := drill("/healthz"); err != nil || !strings.Contains(out, ", 0 failed;") || !strings.Contains(out, "; replaced after ") || !strings.Contains(out, "lost 0 of 1 session tracked") {
		t.Errorf("the drill: %v, %s", err, out)
	}
	v.buys("tea")
	if out, err := drill("/none"); err == nil || !strings.Contains(err.Error(), "is already failing") {
		t.Errorf("a drill of what cannot be had: %v, %s", err, out)
	}
	a.KillAgent()
	v.buys("tea")
	if err := unix.Kill(a.child("session-store"), unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	a.StartAgent()
	v.buys("tea")
	a.PowerOff()
	a.Boot()
	a.StartAgent()
	a.waitReady("web", 2)
	v.buys("tea")
	a.write(strings.Replace(shop(t, "web", 2), "max_bytes: 64m", "max_keys: 1", 1))
	for _, command := range []string{"up", "ps"} {
		if r := a.Try(a.dir, command); !strings.Contains(r.Out+r.Err, "web: its sessions use 100 % of their max_keys: new ones are refused\n") {
			t.Errorf("%s does not say that the store is full:\n%s%s", command, r.Out, r.Err)
		}
	}
}

// Three nodes store the sessions. The carts survive when servers are killed and when the keyspace
// leader loses power.
func TestNoSessionIsLostWithItsNode(t *testing.T) {
	for service, path := range shops {
		t.Run(service, func(t *testing.T) { loseSessionsNode(t, service, path) })
	}
}

func loseSessionsNode(t *testing.T, service, path string) {
	s := three(t)
	a := deploy(t, s.Nodes[0], shop(t, service, 3))
	for _, r := range a.waitReady(service, 3) {
		v := visit(a, path, "ada")
		v.buys("tea")
		a.run("kill", r.ID) // on whichever node it runs
		v.buys("tea")
	}
	leader := a.threeKeepSessions()
	lost, rest := nodeOf(t, s, leader)
	on := app{rest[0], a.dir}
	var visitors []*visitor
	for i := range 20 {
		v := visit(on, path, fmt.Sprint("visitor", i))
		v.buys("tea")
		visitors = append(visitors, v)
	}
	if service == "web" {
		jumpClock(on, lost, visitors[0])
	}
	begin := time.Now()
	lost.PowerOff()
	visitors[0].buys("tea")
	t.Logf("the leader's power is cut → the next write is acknowledged: %s", time.Since(begin).Round(10*time.Millisecond))
	for _, v := range visitors {
		v.buys("tea")
	}
}

// jumpClock sets n's clock wrong in both directions. The visitor keeps its session, and replicas
// keep running.
func jumpClock(a app, n *netlab.Node, v *visitor) {
	a.T.Helper()
	ids := func() (all []string) {
		for _, r := range a.waitReady("web", 3) {
			all = append(all, r.ID)
		}
		return slices.Sorted(slices.Values(all))
	}
	before, client := ids(), api.Dial(n.Socket())
	defer client.Close()
	for _, offset := range []time.Duration{20 * time.Hour, -20 * time.Hour} {
		n.SetClock(offset)
		n.Eventually(time.Minute, "the node reports its clock", func() error {
			if info, err := client.Info(a.T.Context()); !strings.Contains(fmt.Sprint(info), fmt.Sprint("clock is off by ", offset)) {
				return errors.Join(errors.New("it has no such problem"), err)
			}
			return nil
		})
		v.buys("tea")
	}
	n.SetClock(0)
	if after := ids(); !slices.Equal(before, after) {
		a.T.Errorf("the replicas were %v, and are %v", before, after)
	}
}

var agentOutage = flag.Duration("agentoutage", 0, "how long each agent stays dead in TestSessionsNeedNoAgent, one at a time; `make run SUITE=agent-outage`")

// No session request fails at any node while an agent is dead, nor when it returns.
func TestSessionsNeedNoAgent(t *testing.T) {
	s := netlab.Cluster(t, 4)
	s.StartAgents()
	a := deploy(t, s.Nodes[0], strings.Replace(serverApp(t, 4, "", ""), "      route:", "      sessions: shared\n      route:", 1))
	replica := a.waitReady("web", 4)[0]
	on, _ := nodeOf(t, s, replica.Node)
	url := app{on, a.dir}.environ(replica, "REDIS_URL")
	leader, _ := nodeOf(t, s, a.threeKeepSessions())
	var followers, workers []*netlab.Node
	for _, v := range expectMembers(t, leader, 3).Nodes {
		if n, _ := nodeOf(t, s, v.ID); v.Status.Role == holdfast.RoleWorker {
			workers = append(workers, n)
		} else if n != leader {
			followers = append(followers, n)
		}
	}
	rounds := [][]*netlab.Node{{leader, workers[0]}}
	if *agentOutage > 0 {
		rounds = [][]*netlab.Node{{leader}, {workers[0]}, {followers[1]}}
	}
	a.Node = followers[0]
	ctx, cancel := context.WithCancel(t.Context())
	var counting sync.WaitGroup
	defer counting.Wait()
	defer cancel()
	for _, n := range s.Nodes {
		counting.Go(func() { countOn(ctx, n, url) })
	}
	a.underLoadAt(s.Nodes, 10, "/remember?name=ada", func() {
		for _, victims := range rounds {
			for _, n := range victims {
				n.KillAgent()
			}
			a.awaitDeadNodes(len(victims))
			a.waitReady("web", 4)
			time.Sleep(max(*agentOutage, time.Second)) // the length of the fault
			for _, n := range victims {
				n.StartAgain()
			}
			a.awaitDeadNodes(0)
			a.waitReady("web", 4)
		}
	})
}

func (a app) awaitDeadNodes(want int) {
	a.Eventually(time.Minute, fmt.Sprint(want, " nodes are dead"), func() error {
		v, err := clusterOf(a.Node)
		if dead := slices.DeleteFunc(v.Nodes, func(n api.NodeView) bool { return !n.Status.Dead() }); err == nil && len(dead) != want {
			return fmt.Errorf("%d are", len(dead))
		}
		return err
	})
}

// countOn increments and reads a counter on one connection to n's session store, without retries, until ctx is done.
func countOn(ctx context.Context, n *netlab.Node, url string) {
	opt, dials := oneConnection(n.T, url), 0
	opt.ReadTimeout = 10 * time.Second
	opt.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
		dials++
		return n.Dial(ctx, network, addr)
	}
	client := redis.NewClient(opt)
	defer client.Close()
	var count int64
	var slowest time.Duration
	for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		begin := time.Now()
		written, read := client.Incr(n.T.Context(), n.Name), client.Get(n.T.Context(), n.Name)
		if count++; written.Val() != count || read.Val() != fmt.Sprint(count) || dials != 1 {
			n.T.Errorf("at %s, number %d on connection %d: %v, %v", n.Name, count, dials, written, read)
			return
		}
		slowest = max(slowest, time.Since(begin))
	}
	n.T.Logf("at %s: %d writes and reads; the slowest pair took %v", n.Name, count, slowest)
}

// threeKeepSessions waits until three nodes store the app's sessions, and returns the leader's ID.
func (a app) threeKeepSessions() (leader string) {
	a.T.Helper()
	a.Eventually(time.Minute, "three nodes keep the sessions", func() error {
		client := api.Dial(a.Socket())
		defer client.Close()
		all, err := client.Sessions(a.T.Context())
		if err != nil || len(all) != 1 || len(all[0].Voters) != 3 || all[0].Leader == "" {
			return fmt.Errorf("%+v, %v", all, err) //nolint:errorlint // the error may be nil
		}
		leader = all[0].Leader
		return nil
	})
	return leader
}

// nodeOf returns the node with an ID, and the others.
func nodeOf(t *testing.T, s *netlab.Segment, id string) (found *netlab.Node, rest []*netlab.Node) {
	t.Helper()
	for _, n := range expectMembers(t, s.Nodes[0], 3).Nodes {
		for _, on := range s.Nodes {
			switch {
			case n.Name != on.Name:
			case n.ID == id:
				found = on
			default:
				rest = append(rest, on)
			}
		}
	}
	return found, rest
}
