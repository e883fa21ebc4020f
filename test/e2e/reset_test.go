package e2e

import (
	"fmt"
	"testing"
)

// A node goes silent and loses power. Containers on other nodes lose their connections to its containers, and no others.
func TestConnectionsToADeadNodeAreReset(t *testing.T) {
	s := three(t)
	here, lost := s.Nodes[0], s.Nodes[2]
	compose := "name: shop\nservices:\n"
	for service, node := range map[string]string{"pool": here.Name, "near": here.Name, "far": lost.Name} {
		compose += fmt.Sprintf(`  %s:
    x-holdfast: {go: {dir: %q, package: ./test/e2e/server}}
    deploy: {placement: {constraints: [node.hostname == %s]}}
`, service, repository(t), node)
	}
	a := deploy(t, here, compose)
	expect := func(service, query, want string) {
		t.Helper()
		a.becomes(service+": "+query, want, func() (string, error) {
			return a.in(service, "get", "http://127.0.0.1:8080/hold?name="+query)
		})
	}
	expect("pool", "idle&to=far:8080", "open")
	expect("pool", "busy&to=far:8080&busy=1", "open")
	expect("pool", "direct&to=1.far:8080", "open")
	expect("far", "inbound&to=pool:8080", "open")
	expect("pool", "other&to=near:8080", "open")
	doomed := []string{"idle", "busy", "direct", "inbound"}
	for _, name := range doomed {
		expect("pool", name, "open")
	}
	s.Isolate(lost) // first, so that no FIN or RST gets out
	lost.PowerOff()
	for _, name := range doomed {
		expect("pool", name, "closed")
	}
	expect("pool", "other", "open")
}
