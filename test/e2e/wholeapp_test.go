package e2e

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/hub"
	"github.com/holdfast/holdfast/test/netlab"
)

var (
	powerCuts  = flag.Int("powercuts", 1, "power cuts of TestAWholeAppSurvivesPowerCuts")
	freeJobs   = flag.Bool("freejobs", false, "let that test's workers fetch jobs at the moment of a power cut")
	latencyFor = flag.Duration("latency", 0, "duration of TestLatencyCausesNoFailover")
)

// orders is testdata/orders on three nodes behind a floating IP.
type orders struct {
	*bank
	nodes  []*netlab.Node
	client *netlab.Node
}

func deployOrders(t *testing.T) *orders {
	s := three(t)
	o := &orders{bank: &bank{app: app{s.Nodes[0], filepath.Join(repository(t), "test/e2e/testdata/orders")}, segment: s}, nodes: s.Nodes}
	o.client = attachClient(t, s)
	o.run("image", "import", hubImages(t, hub.SaveServers))
	o.run("ingress", "add-ip", floatingIP)
	r := o.Try(o.dir, "up")
	if t.Log(r.Out, r.Err); r.Code != 0 {
		t.FailNow()
	}
	o.protected(o.Node, 2)
	o.run("exec", "web", "python3", "app.py")
	return o
}

// call makes one request on a new connection, and decodes the response into out.
func (o *orders) call(jar http.CookieJar, path string, form url.Values, out any) error {
	c := o.client.Client()
	defer c.CloseIdleConnections()
	c.Jar = jar
	resp, err := c.PostForm("http://"+floatingIP+path, form)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", path, resp.Status)
	}
	return json.NewDecoder(resp.Body).Decode(out)
}

// retry is call for requests that may meet a failover.
func (o *orders) retry(jar http.CookieJar, path string, form url.Values, out any) {
	o.T.Helper()
	o.Eventually(time.Minute, path, func() error { return o.call(jar, path, form, out) })
}

// customers arrive at a fixed rate. Each logs in and places an order.
type customers struct {
	stop func()

	mu         sync.Mutex
	lastFailed time.Time // when the last customer whose visit failed arrived
	logins     []http.CookieJar
	orders     []placedOrder // in the order of their acknowledgement
}

type placedOrder struct {
	id          string
	sent, acked time.Time
}

func (o *orders) startCustomers(every time.Duration) *customers {
	ctx, cancel := context.WithCancel(o.T.Context())
	var visits sync.WaitGroup
	c := &customers{stop: func() { cancel(); visits.Wait() }}
	o.T.Cleanup(c.stop)
	visit := func() {
		jar, _ := cookiejar.New(nil)
		p := placedOrder{id: fmt.Sprint(time.Now().UnixNano()), sent: time.Now()}
		loggedIn := o.call(jar, "/login", nil, new(bool)) == nil
		ordered := loggedIn && o.call(jar, "/order", url.Values{"id": {p.id}}, new(bool)) == nil
		c.mu.Lock()
		defer c.mu.Unlock()
		if loggedIn {
			c.logins = append(c.logins, jar)
		}
		if p.acked = time.Now(); ordered {
			c.orders = append(c.orders, p)
		} else if p.sent.After(c.lastFailed) {
			c.lastFailed = p.sent
		}
	}
	visits.Go(func() {
		for tick := time.Tick(every); ctx.Err() == nil; <-tick {
			visits.Go(visit)
		}
	})
	return c
}

// served waits until 15 customers who arrived after since, and after the last one that failed, have placed their orders. It
// returns when the first had.
func (o *orders) served(c *customers, since time.Time) (first time.Time) {
	o.T.Helper()
	o.Eventually(2*time.Minute, "customers are served", func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		later := slices.DeleteFunc(slices.Clone(c.orders), func(p placedOrder) bool { return p.sent.Before(since) || p.sent.Before(c.lastFailed) })
		if len(later) < 15 {
			return fmt.Errorf("%d orders", len(later))
		}
		first = later[0].acked
		return nil
	})
	return first
}

// holdJobs returns when every worker is in the middle of a job.
func (o *orders) holdJobs() {
	o.retry(nil, "/hold", url.Values{"on": {"true"}}, new(int))
	o.Eventually(2*time.Minute, "every worker has a job", func() error {
		var held int
		if err := o.call(nil, "/hold", nil, &held); err != nil || held >= len(o.nodes) {
			return err
		}
		return fmt.Errorf("%d have one", held)
	})
}

// verify checks that all acknowledged logins and rows exist, and that all acknowledged jobs run.
func (o *orders) verify(c *customers) {
	for i, jar := range c.logins {
		var loggedIn bool
		if o.retry(jar, "/me", nil, &loggedIn); !loggedIn {
			o.T.Errorf("login %d is lost", i)
		}
	}
	o.Eventually(4*time.Minute, "all jobs run", func() error {
		var shipped map[string]bool
		o.retry(nil, "/orders", nil, &shipped)
		waiting := 0
		for _, p := range c.orders {
			if done, exists := shipped[p.id]; !exists {
				o.T.Fatalf("order %s is lost", p.id)
			} else if !done {
				waiting++
			}
		}
		if waiting > 0 {
			return fmt.Errorf("%d of %d have not", waiting, len(c.orders))
		}
		return nil
	})
	o.T.Logf("checked %d logins, and %d rows and their jobs", len(c.logins), len(c.orders))
}

// Customers use one address while -powercuts nodes in turn lose power, starting with the one that holds the address. The victim also has
// the database's primary, and its worker is in the middle of a job.
//
// Celery pops a job and then records it as unacknowledged. A worker that dies between the two loses the job, on Redis too. Only
// -freejobs exposes the workers to that.
func TestAWholeAppSurvivesPowerCuts(t *testing.T) {
	variantOf(t, TestDatabaseFailover)
	o := deployOrders(t)
	o.Eventually(time.Minute, "the app is safe, once its images are copied", func() error {
		if r := o.Try(o.dir, "safety"); !strings.Contains(r.Err, "No single point of failure") {
			return fmt.Errorf("safety: %s", r.Err)
		}
		return nil
	})
	c, first := o.startCustomers(200*time.Millisecond), slices.Index(o.nodes, holderOf(floatingIP, o.nodes...))
	for cut := range *powerCuts {
		victim := o.nodes[(first+cut)%len(o.nodes)]
		if primary, _ := o.protected(o.Node, 2); primary != victim {
			o.run("db", "switchover", "db", "--node", victim.Name)
			o.protected(o.Node, 2)
		}
		o.waitReady("web", 3)
		if o.served(c, time.Now()); !*freeJobs {
			o.holdJobs()
		}
		holder, off := holderOf(floatingIP, o.nodes...), time.Now()
		victim.PowerOff()
		t.Logf("%s lost power (%s had the address): service resumed after %.1f s", victim.Name, holder.Name, o.served(c, time.Now()).Sub(off).Seconds())
		o.retry(nil, "/hold", url.Values{"on": {"false"}}, new(int))
		netlab.PowerOn(victim) // Celery requeues unacknowledged jobs when a worker starts, and every 100 s
	}
	c.stop()
	o.verify(c)
}

// leaders describes who holds each role that fails over.
func (o *orders) leaders() string {
	var spaces []holdfast.SessionStatus
	o.runJSON(&spaces, "sessions", "ls")
	db := o.service("db").Database
	return fmt.Sprintf("control %s, sessions %s, primary %s in epoch %d, address %s",
		expectMembers(o.T, o.Node, 3).Leader, spaces[0].Leader, db.Primary, db.Epoch, holderOf(floatingIP, o.nodes...).Name)
}

// Packets between nodes take 20 ± 10 ms each way. Nothing fails over, and no node is suspected, until one is really lost.
func TestLatencyCausesNoFailover(t *testing.T) {
	if *latencyFor == 0 {
		t.Skip("make run SUITE=latency runs this")
	}
	o := deployOrders(t)
	measure := func(what string, each func(), d time.Duration) {
		took := map[string][]time.Duration{}
		for end := time.Now().Add(d); time.Now().Before(end); each() {
			var one map[string]time.Duration
			if err := o.call(nil, "/timings", nil, &one); err != nil {
				t.Error(err)
			}
			for name, d := range one {
				took[name] = append(took[name], d.Round(100*time.Microsecond))
			}
		}
		for name, all := range took {
			slices.Sort(all)
			t.Logf("%s, %s: min %v, median %v, p99 %v of %d", what, name, all[0], all[len(all)/2], all[len(all)*99/100], len(all))
		}
	}
	measure("no delay", func() {}, 5*time.Second)
	before, start := o.leaders(), time.Now()
	o.segment.Delay(20*time.Millisecond, 10*time.Millisecond, o.nodes...)
	c, tick := o.startCustomers(500*time.Millisecond), time.Tick(time.Second)
	measure("20 ± 10 ms", func() {
		<-tick
		if now := o.leaders(); now != before {
			t.Errorf("after %v: %s; before: %s", time.Since(start), now, before)
			before = now
		}
	}, *latencyFor)
	for _, n := range expectMembers(t, o.Node, 3).Nodes {
		if n.Status.Since.After(start) {
			t.Errorf("node %s was suspected: %s", n.Name, o.run("events"))
		}
	}
	o.holdJobs()
	victim, others := o.protected(o.Node, 2)
	off := time.Now()
	victim.PowerOff()
	resumed := o.served(c, time.Now())
	var lost []api.NodeView
	o.at(others[0]).runJSON(&lost, "node", "inspect", victim.Name)
	t.Logf("the primary's node was %s after %.1f s, and service resumed after %.1f s",
		lost[0].Status.Liveness, lost[0].Status.Since.Sub(off).Seconds(), resumed.Sub(off).Seconds())
	o.retry(nil, "/hold", url.Values{"on": {"false"}}, new(int))
	c.stop()
	o.verify(c)
}
