package safety_test

import (
	"fmt"
	"net/netip"
	"regexp"
	"testing"

	"github.com/holdfast/holdfast/internal/plan/safety"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestSinglePoints(t *testing.T) {
	addr := netip.MustParseAddr("192.0.2.1")
	floating := &holdfast.Ingress{FloatingIPs: []holdfast.FloatingIP{{Address: addr}}}
	report := func(node, problem string) any {
		return &holdfast.NodeHealth{Node: node, Ingress: holdfast.IngressStatus{HealthPort: 7480, HealthError: problem, FloatingIPs: []holdfast.FloatingIPStatus{{Address: addr, Error: problem}}}}
	}
	routed := func(more ...any) *store.Snapshot {
		return cluster(holdfast.Stateless, nil, 3, 3, 3, append(more, &holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{
			Name: "web", Kind: holdfast.Stateless, Mode: holdfast.Replicated, Replicas: 3, Routes: []holdfast.Route{{Port: 80}},
		}})...)
	}
	for name, tt := range map[string]struct {
		snap *store.Snapshot
		want string
	}{
		"no clients":           {cluster(holdfast.Stateless, nil, 3, 3, 1), ``},
		"no common address":    {routed(), `:0 clients that use .* add-ip .*\n`},
		"a load balancer":      {routed(&holdfast.Ingress{HealthPort: 7480}, report("a", ""), report("b", "")), ``},
		"a closed health port": {routed(&holdfast.Ingress{HealthPort: 7480}, report("a", ""), report("b", "taken")), `:1 fewer than two .*\n`},
		"a floating IP":        {routed(floating, report("a", ""), report("b", "")), ``},
		"one possible holder":  {routed(floating, report("a", ""), report("b", "no keepalived")), `:1 no other node can take over .*\n`},
		"one member":           {cluster(holdfast.Stateless, nil, 2, 1, 2), `:1 the cluster loses quorum.*\n`},
		"state in memory":      {cluster(holdfast.Stateful, nil, 3, 3, 2), `web:2 loses its in-memory state.*\n`},
		"two standbys":         {database("b", "c"), ``},
		"one standby":          {database("b"), `web:2 down until another standby.*\n`},
		"a local volume": {
			cluster(holdfast.Stateful, data, 3, 3, 1, &holdfast.VolumeBinding{Volume: "data", Node: "a"}),
			`web:1 down until the node is back.* loses everything in data.*replicas: 3.*\n`,
		},
	} {
		got := ""
		for _, p := range safety.SinglePoints(tt.snap, "shop") {
			got += fmt.Sprintf("%s:%d %s | %s\n", p.Service, len(p.Nodes), p.Effect, p.Remedy)
		}
		if !regexp.MustCompile(`^` + tt.want + `$`).MatchString(got) {
			t.Errorf("%s: got %q, want %s", name, got, tt.want)
		}
	}
}
