package network

import (
	"errors"
	"net/netip"
	"syscall"
	"testing"
	"time"
)

func TestLostAddrs(t *testing.T) {
	addr := netip.MustParseAddr("10.1.0.2")
	on := func(node string) []Peer { return []Peer{{Node: node, Addrs: map[string]netip.Addr{"net": addr}}} }
	nodes, b := []Node{{ID: "b"}, {ID: "c"}}, []string{"b"}
	alive, dead := Table{Others: nodes, Endpoints: on("b")}, Table{Others: nodes, Endpoints: on("b"), Dead: b}
	for name, c := range map[string]struct {
		before, now Table
		want        bool
	}{
		"declared dead":               {alive, dead, true},
		"dead when the agent starts":  {Table{}, dead, true},
		"dead, the replica forgotten": {alive, Table{Others: nodes, Dead: b}, true},
		"removed":                     {alive, Table{Others: nodes[1:]}, true},
		"still dead":                  {dead, dead, false},
		"back":                        {dead, alive, false},
		"the replica ended":           {alive, Table{Others: nodes}, false},
		"the address was reused":      {alive, Table{Others: nodes, Endpoints: on("c"), Dead: b}, false},
	} {
		if got := lostAddrs(c.before, c.now)[addr]; got != c.want {
			t.Errorf("%s: lost is %v, want %v", name, got, c.want)
		}
	}
}

// A node dies while the other's agent is away. The next agent resets the connections of the containers that it adopts.
func TestAdoptedContainersLoseConnectionsToADeadNode(t *testing.T) {
	if !onNode(t) {
		return
	}
	c := newCluster(t)
	here, lost := c.join(1, ""), c.join(1, "")
	client := c.run(here, "pool", 1, "back=10.208.0.2")
	c.run(lost, "db", 1, "back=10.208.0.3").echo("db", 5432)
	c.service("db", on("back", "10.208.0.100"))
	c.apply()
	conn, err := client.dial("tcp", "10.208.0.100:5432")
	must(t, err)
	defer conn.Close()
	_, _, err = hello(conn)
	must(t, err)
	here.in(t, func() {
		must(t, here.Close())
		here.open()
		_, err := here.Adopt(t.Context(), map[string]string{client.id: client.path()})
		must(t, err)
	})
	c.table.Dead = []string{lost.self.ID}
	c.apply(here)
	must(t, conn.SetDeadline(time.Now().Add(10*time.Second)))
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNABORTED) {
		t.Errorf("read: %v, want ECONNABORTED", err)
	}
}
