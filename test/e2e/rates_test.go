package e2e

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/test/netlab"
)

// Requests admitted by one node's gateway count against the rate limit on the others.
func TestRateLimitIsSharedAcrossNodes(t *testing.T) {
	t.Parallel()
	const limit = 200
	s := netlab.Cluster(t, 2)
	s.Nodes[0].StartAgent()
	s.Nodes[1].StartAgent(joinFlags(t, s.Nodes[0])...)
	file := strings.Replace(serverApp(t, 1, `VERSION=one`, ""), "port: 8080}",
		fmt.Sprintf("port: 8080, rate_limit: {requests: %d, per: 24h, by: route}}", limit), 1)
	a := deploy(t, s.Nodes[0], file)
	a.waitReady("web", 1)
	ask := func(n *netlab.Node) func() int {
		client := n.Client()
		t.Cleanup(client.CloseIdleConnections)
		return func() int {
			resp, err := client.Get("http://127.0.0.1/")
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			_, _ = io.Copy(io.Discard, resp.Body)
			return resp.StatusCode
		}
	}
	here, there := ask(s.Nodes[0]), ask(s.Nodes[1])
	a.Eventually(time.Minute, "the other node answers", func() error {
		if status := there(); status != http.StatusOK {
			return fmt.Errorf("answered %d", status)
		}
		return nil
	})
	passed := 0
	for here() == http.StatusOK {
		passed++
	}
	a.Eventually(time.Minute, "the other node hears that nothing is left", func() error {
		if there() == http.StatusTooManyRequests {
			return nil
		}
		passed++
		return errors.New("it lets requests through")
	})
	t.Logf("two gateways let through %d, of %d", passed, limit)
	if passed > limit*3/2 { // without sharing, each gateway would admit the full limit
		t.Error("they have not told each other")
	}
}
