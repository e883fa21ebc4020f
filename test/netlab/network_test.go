package netlab

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Each fault removes state like the agent's, and leaves the machine's own network working.
func TestNetworkFaultsLeaveOnlyTheMachinesOwnState(t *testing.T) {
	s := Cluster(t, 2)
	a, b := s.Nodes[0], s.Nodes[1]
	a.must("sh", "-ec", "ip route add default via 192.168.77.2; ip link add vx up type vxlan id 1 dstport 7444")
	const route, show = "ip route replace 10.208.0.1 via 192.168.77.2 proto 104", "ip route show proto 104"
	for _, c := range []struct {
		kind      Kind
		add, show string
	}{
		{LinkFlaps, route, show},
		{RoutesFlushed, route, show},
		{AddressesFlushed, "ip address add 169.254.1.1/32 dev lo", "ip address show to 169.254.1.1"},
		{NeighborsFlushed, "ip neighbor add 10.208.0.1 lladdr 02:00:00:00:00:01 dev vx; bridge fdb add 02:00:00:00:00:01 dev vx dst 192.168.77.2", "ip -4 neighbor show dev vx; bridge fdb show dev vx"},
		{SysctlsReset, "echo 1 >/proc/sys/net/ipv4/ip_forward", "sed /0/d /proc/sys/net/ipv4/ip_forward"},
		{FirewallFlushed, "nft add table ip holdfast", "nft list tables"},
	} {
		f := c.kind(&Segment{Nodes: []*Node{a}}, rand.New(rand.NewPCG(1, 0)))
		a.must("sh", "-ec", c.add)
		f.Break()
		f.Mend()
		if left := a.Output("sh", "-ec", c.show); left != "" {
			t.Errorf("%s: left %s", f.Text, left)
		}
		if !strings.Contains(a.Output("ip", "route"), "default via") {
			t.Errorf("%s: the default route is gone", f.Text)
		}
		expectHeard(t, a, b)
	}
}

func TestBrokenContainerNetworkPassesOtherTraffic(t *testing.T) {
	s := Cluster(t, 2)
	a, b := s.Nodes[0], s.Nodes[1]
	a.must("sh", "-ec", "ip address add 10.208.0.1/32 dev lo; ip route add 10.208.0.2 via 192.168.77.2 src 10.208.0.1")
	b.must("sh", "-ec", "ip address add 10.208.0.2/32 dev lo; ip route add 10.208.0.1 via 192.168.77.1")
	reach := func() error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := a.Dial(ctx, "tcp", "10.208.0.2:9"); !errors.Is(err, unix.ECONNREFUSED) {
			return errors.New("no answer")
		}
		return nil
	}
	s.BreakContainerNetwork(a)
	expectHeard(t, a, b)
	if reach() == nil {
		t.Error("container traffic passes")
	}
	s.Heal()
	a.Eventually(time.Minute, "container traffic passes again", reach)
}
