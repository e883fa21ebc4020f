package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

// greenOutage is how long clients may go unserved in a fault run while the status shows no problem.
const greenOutage = 20 * time.Second

// statusWatch fails a test if a client is not served while some node reports a healthy cluster.
type statusWatch struct {
	segment *netlab.Segment

	mu    sync.Mutex
	green map[string]time.Duration // by client: how long the status has been green since it was last served
	count map[string]int           // by client: how often it was served
}

// watchStatus starts to watch the status of s until the test ends.
func watchStatus(t *testing.T, s *netlab.Segment) *statusWatch {
	w := &statusWatch{segment: s, green: map[string]time.Duration{}, count: map[string]int{}}
	var watching sync.WaitGroup
	t.Cleanup(watching.Wait)
	watching.Go(func() {
		for last := time.Now(); pause.For(t.Context(), 500*time.Millisecond) == nil; last = time.Now() {
			nodes := w.greenNodes(t.Context())
			if nodes == nil {
				continue
			}
			for _, client := range w.addGreen(time.Since(last), nodes) {
				t.Errorf("%s: not served for %v, while the status showed no problem", client, greenOutage)
			}
		}
	})
	return w
}

// served records a success of the named client, which is watched from then on.
func (w *statusWatch) served(client string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.green[client] = 0
	w.count[client]++
}

// forgetClients must be called once the clients have stopped, if the test goes on.
func (w *statusWatch) forgetClients() {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.green)
	clear(w.count)
}

// addGreen counts d against the clients, and returns those that have just exceeded greenOutage. The status says nothing about a node
// that an operator has removed, so a client whose name ends in " through NODE" counts only while nodes has that name.
func (w *statusWatch) addGreen(d time.Duration, nodes []string) (unserved []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for client, was := range w.green {
		if _, node, ok := strings.Cut(client, " through "); ok && !slices.Contains(nodes, node) {
			continue
		}
		if w.green[client] += d; was <= greenOutage && was+d > greenOutage {
			unserved = append(unserved, client)
		}
	}
	return unserved
}

// awaitAll waits until every client has been served again, and the status is green. A lasting alert would blind the watch.
func (w *statusWatch) awaitAll() {
	w.segment.T.Helper()
	before := map[string]int{}
	w.segment.Nodes[0].Eventually(3*time.Minute, "all clients are served again", func() (err error) {
		if w.greenNodes(w.segment.T.Context()) == nil {
			return w.segment.Nodes[0].Explain("alerts")
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		for client, count := range w.count {
			if _, known := before[client]; !known {
				before[client] = count
			}
			if count == before[client] {
				err = fmt.Errorf("not yet %s", client)
			}
		}
		return err
	})
}

// greenNodes returns the names of the cluster's nodes if any node has quorum, no alerts, and only working nodes. Otherwise it returns nil.
func (w *statusWatch) greenNodes(ctx context.Context) (names []string) {
	for _, n := range w.segment.Nodes {
		if names = greenAt(ctx, n); names != nil {
			break
		}
	}
	return names
}

func greenAt(ctx context.Context, n *netlab.Node) (names []string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	client := api.Dial(n.Socket())
	defer client.Close()
	v, err := client.Cluster(ctx)
	if err != nil || v.Stale != nil || slices.ContainsFunc(v.Nodes, func(n api.NodeView) bool { return !works(n.Status) }) {
		return nil
	}
	// An alert about an earlier failover does not explain the present outage.
	if alerts, err := client.Alerts(ctx); err != nil || slices.ContainsFunc(alerts, func(a holdfast.Alert) bool { return a.Name != "DatabaseFailover" }) {
		return nil
	}
	for _, node := range v.Nodes {
		names = append(names, node.Name)
	}
	return names
}

func works(st holdfast.NodeStatus) bool {
	return (st.Liveness == "" || st.Liveness == holdfast.Alive) && !st.IsDegraded()
}

func TestStatusWatchFindsGreenOutages(t *testing.T) {
	w := &statusWatch{green: map[string]time.Duration{}, count: map[string]int{}}
	w.served("stuck")
	w.served("stuck through n1")
	w.served("gone through n2")
	var found []string
	for range 2 * greenOutage / time.Second {
		w.served("fine")
		found = append(found, w.addGreen(time.Second, []string{"n1"})...)
	}
	if slices.Sort(found); !slices.Equal(found, []string{"stuck", "stuck through n1"}) {
		t.Errorf("it reports %v", found)
	}
}
