package console

import (
	"flag"
	"fmt"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/consoletest"
)

var (
	measure     = flag.Bool("measure", false, "run TestLargeCluster")
	screenshots = flag.String("screenshots", "", "directory for TestLargeCluster's screenshots")
)

const painted = "await new Promise(done => requestAnimationFrame(() => setTimeout(done)))"

// TestLargeCluster measures the overview in Chromium with 50 nodes and 5,000 replicas. The API server is real, and the nodes and
// replicas are records in its store.
func TestLargeCluster(t *testing.T) {
	if !*measure {
		t.Skip("make run SUITE=bench-console")
	}
	a := servertest.Start(t)
	c := New(Config{Client: a.Client, Name: "large"})
	server := httptest.NewServer(c)
	t.Cleanup(server.Close)
	p := consoletest.New(t)
	p.Screenshots = *screenshots
	p.Open(c.LoginLink(server.URL, "/"))
	p.See("h1", "No apps yet")
	p.Review("empty")

	statuses := populate(t, a, 50, 250, 20)
	report := func(what string, rounds int, round func(i int)) {
		var times []time.Duration
		for i := range rounds {
			begin := time.Now()
			round(i)
			p.Eval(painted)
			pageAge, err := time.ParseDuration(p.Eval("performance.now()") + "ms") // excludes closing the previous page
			if err != nil {
				t.Fatal(err)
			}
			times = append(times, min(time.Since(begin), pageAge).Round(time.Millisecond))
		}
		slices.Sort(times)
		t.Logf("%s: median %v, worst of %d %v", what, times[rounds/2], rounds, times[rounds-1])
	}
	report("from opening the link to the painted map", 7, func(int) {
		p.Open(c.LoginLink(server.URL, "/"))
		p.Wait("all('.map .mark').length === 5000")
	})
	report("from a replica's change to the painted map", 15, func(i int) {
		statuses[i*300].Ready = false
		a.Put(t, &statuses[i*300])
		p.Wait("all('.map .mark.busy').length === %d", i+1)
	})
	report("from selecting a node to the cost of its loss", 5, func(i int) {
		p.Click(".node h2 a", fmt.Sprint("node", 10+i))
		p.Wait("having('h2', 'If node%d fails') && all('.outcome').length", 10+i)
	})
	report("from a node's death to the painted map", 3, func(i int) {
		a.Put(t, &holdfast.NodeStatus{Node: fmt.Sprint("n", 6+i), Role: holdfast.RoleWorker, Liveness: holdfast.Dead})
		p.Wait("all('.node.dead').length === %d", i+1)
	})
	if *screenshots != "" {
		p.Review("large")
	}
}

func populate(t *testing.T, a *servertest.Agent, nodes, services, replicas int) (statuses []holdfast.Status) {
	for i := 1; i <= nodes; i++ {
		st := &holdfast.NodeStatus{Node: fmt.Sprint("n", i), Role: holdfast.RoleWorker}
		if i <= 3 {
			st.Role = holdfast.RoleMember
		}
		a.Put(t, st, &holdfast.Node{ID: st.Node, Name: fmt.Sprint("node", i), CPUs: 16, MemBytes: 64 << 30})
	}
	for i := range services {
		app := fmt.Sprint("app", i/10)
		spec := holdfast.Spec{Name: fmt.Sprint("service", i%10), Image: "example/server:1", Kind: holdfast.Stateless, Mode: holdfast.Replicated, Replicas: replicas}
		if i%7 == 0 {
			spec.Kind = holdfast.Stateful
		}
		records := []any{
			&holdfast.App{Name: app}, &holdfast.Service{App: app, Name: spec.Name, Release: 1, Stable: 1},
			&holdfast.Release{App: app, Service: spec.Name, Number: 1, Spec: spec},
		}
		for slot := 1; slot <= replicas; slot++ {
			st := holdfast.Status{ID: fmt.Sprintf("%s-%s-%d-abcde", app, spec.Name, slot), Node: fmt.Sprint("n", 1+len(statuses)%nodes), State: holdfast.Running, Ready: true}
			statuses = append(statuses, st)
			records = append(records, &st, &holdfast.Replica{ID: st.ID, App: app, Service: spec.Name, Release: 1, Slot: slot, Node: st.Node, Desired: holdfast.Run})
		}
		a.Put(t, records...)
	}
	return statuses
}
