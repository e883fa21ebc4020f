package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/test/netlab"
	"github.com/holdfast/holdfast/test/testenv"
)

// Prometheus and a webhook watch a cluster that grows to three nodes, loses one, loses quorum, and recovers.
func TestMonitoring(t *testing.T) {
	t.Parallel()
	prometheus, s := testenv.Program(t, "prometheus"), netlab.Cluster(t, 3)
	n1, n2, n3 := s.Nodes[0], s.Nodes[1], s.Nodes[2]
	n1.StartAgent()
	n1.Holdfast(n1.Dir, "metrics", "setup", ".")
	expectSeries := startPrometheus(t, n1, prometheus)
	expectOnce := receiveWebhook(t, n1)

	n2.StartAgent(joinFlags(t, n1)...)
	for _, tt := range []struct {
		node       *netlab.Node
		path, want string
	}{
		{n2, api.MetricsPath, "holdfast_quorum 1"}, {n2, "/v1/caller", "this node is a worker"}, {n1, "/v1/apps", "needs the role viewer"},
	} {
		n1.Eventually(time.Minute, tt.want, func() error {
			out, _ := n1.Command("env", "-C", n1.Dir, "curl", "-sS", "--noproxy", "*", "--cacert", "holdfast-ca.crt", "--cert", "holdfast.crt", "--key", "holdfast.key",
				"--resolve", "node.holdfast:7443:"+tt.node.Address().String(), "https://node.holdfast:7443"+tt.path).CombinedOutput()
			if !strings.Contains(string(out), tt.want) {
				return fmt.Errorf("GET %s: %s", tt.path, out)
			}
			return nil
		})
	}
	n3.StartAgent(joinFlags(t, n1)...)
	for _, n := range s.Nodes {
		expectMembers(t, n, 3)
	}
	expectSeries(`sum(up) == 3 and sum(holdfast_node_alive) == 9`)
	n1.Holdfast(n1.Dir, "metrics", "setup", ".", "--replace") // Prometheus continues without a reload
	n1.Holdfast(n1.Dir, "alerts", "--fail-on", "critical")
	n1.Output("sh", "-c", `echo "$0" | "$1" --socket "$2" alerts webhook add ops --allow-http`, "http://"+n1.Address().String()+":9099/s3cret", netlab.Binary(t), n1.Socket())
	n1.Holdfast(n1.Dir, "alerts", "webhook", "test", "ops")

	n3.PowerOff()
	expectOnce("NodeDead n3 firing")
	expectSeries(`ALERTS{alertname="HoldfastNodeDead", node="n3", alertstate="firing"}`)
	if r := n1.Try(n1.Dir, "alerts", "--fail-on", "critical"); r.Code != 1 || !strings.Contains(r.Out, "node n3 is dead") {
		t.Errorf("alerts: %+v", r)
	}
	n1.Eventually(time.Minute, "the delivery is recorded", func() error {
		if out := n1.Holdfast(n1.Dir, "alerts", "webhook", "ls", "--json"); !strings.Contains(strings.ReplaceAll(out, " ", ""), `"queued":0`) {
			return fmt.Errorf("webhooks: %s", out)
		}
		return nil
	})

	n2.PowerOff()
	expectOnce("QuorumLost n1 firing")
	expectSeries(`ALERTS{alertname="HoldfastQuorumLost"}`)

	netlab.PowerOn(n2, n3)
	expectOnce("QuorumLost n1 resolved", "NodeDead n3 resolved", "QuorumLost n1 firing", "NodeDead n3 firing")
	if out, _ := n1.Command("grep", "-rls", "s3cret", n1.Dir).Output(); len(out) > 0 {
		t.Errorf("the URL is readable in %s", out)
	}
}

// startPrometheus runs the configuration in n.Dir with shorter intervals. expect waits until a query has a result.
func startPrometheus(t *testing.T, n *netlab.Node, program string) (expect func(query string)) {
	config := filepath.Join(n.Dir, "prometheus.yml")
	text, err := os.ReadFile(config)
	if err == nil {
		faster := strings.NewReplacer("15s", "1s", "- url:", "- refresh_interval: 1s\n        url:")
		err = os.WriteFile(config, []byte(faster.Replace(string(text))), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		n.Follow(t.Context(), func(line string) { t.Log(line) }, "sh", "-c", `exec "$0" "$@" 2>&1`, program, "--log.level=error",
			"--config.file", config, "--storage.tsdb.path", filepath.Join(n.Dir, "tsdb"), "--web.listen-address=127.0.0.1:9090")
	})
	client := n.Client()
	return func(query string) {
		t.Helper()
		n.Eventually(2*time.Minute, query, func() error {
			resp, err := client.Get("http://127.0.0.1:9090/api/v1/query?query=" + url.QueryEscape(query))
			if err != nil {
				return err
			}
			defer resp.Body.Close()
			var body struct{ Data struct{ Result []any } }
			if err = json.NewDecoder(resp.Body).Decode(&body); err == nil && len(body.Data.Result) == 0 {
				err = fmt.Errorf("no result: %s", resp.Status)
			}
			return err
		})
	}
}

// receiveWebhook serves port 9099 of n. expect waits for notifications, and checks that they arrived once.
func receiveWebhook(t *testing.T, n *netlab.Node) (expect func(...string)) {
	var mu sync.Mutex
	var got []string
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var m api.WebhookMessage
		if json.NewDecoder(r.Body).Decode(&m) != nil || m.Text == "" {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		for _, a := range m.Alerts {
			got = append(got, a.Name+" "+a.Node+" "+string(a.Status))
		}
	})}
	go server.Serve(n.Listen(":9099"))
	t.Cleanup(func() {
		server.Close()
		mu.Lock()
		defer mu.Unlock()
		t.Logf("the webhook received %q", got)
	})
	return func(all ...string) {
		t.Helper()
		n.Eventually(2*time.Minute, "notifications arrive once", func() error {
			mu.Lock()
			defer mu.Unlock()
			for _, want := range all {
				if i := slices.Index(got, want); i < 0 || slices.Contains(got[i+1:], want) {
					return fmt.Errorf("got %q, want one %q", got, want)
				}
			}
			return nil
		})
	}
}
