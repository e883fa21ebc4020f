package e2e

import (
	"strings"
	"testing"

	"github.com/holdfast/holdfast/test/netlab"
)

// The last member reboots, and routes to the worker's replica. Its gateway then follows the cluster again.
func TestMemberRoutesAfterRebootWithoutQuorum(t *testing.T) {
	if *faultCount == 0 {
		t.Skip("a long run: set -faults")
	}
	s := netlab.Cluster(t, 4)
	s.StartAgents()
	member, lost, worker := s.Nodes[0], s.Nodes[1:3], s.Nodes[3]
	global := func(env string) string {
		return strings.Replace(serverApp(t, 4, env, ""), "replicas: 4", "mode: global", 1)
	}
	a := deploy(t, member, global("VERSION=one"))
	a.waitReady("web", 4)
	for _, n := range s.Nodes[:3] {
		n.PowerOff()
	}
	member.Boot()
	member.StartWithoutQuorum()
	awaitResponse(worker, member.Address().String(), "80", "/", "one")

	netlab.PowerOn(lost...)
	expectMembers(t, member, 3)
	a.waitReady("web", 4)
	a.write(global("VERSION=two"))
	a.run("up")
	awaitResponse(worker, member.Address().String(), "80", "/", "two")
}
