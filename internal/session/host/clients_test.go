package host

import (
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (v *testCluster) subscribe(id, password string) net.Conn {
	v.t.Helper()
	conn, err := net.Dial("tcp", v.addrs[id])
	if err != nil {
		v.t.Fatal(err)
	}
	v.t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(2 * time.Minute))
	fmt.Fprintf(conn, "AUTH %s\r\nSUBSCRIBE news\r\n", password)
	return conn
}

// A guest shares the keys, is named in events, and loses access when it is removed.
func TestGuest(t *testing.T) {
	v := newTestCluster(t)
	worker := &holdfast.Release{App: "shop", Service: "worker", Number: 1, Spec: holdfast.Spec{Sessions: &holdfast.Sessions{Keyspace: "cart"}}}
	stranger := &holdfast.Release{App: "other", Service: "stranger", Number: 1, Spec: worker.Spec}
	v.put(append(memberNode("n1"), cart, worker, stranger)...)
	v.start("n1")
	v.expect("n1", "+OK\r\n", "SET", "k", "v")
	expect := func(service, want string, line ...string) {
		t.Helper()
		if got, err := v.do("n1", cart.ForGuest(service).Password, line...); !strings.HasPrefix(got, want) {
			t.Errorf("%s: %q: %q, %v", service, line, got, err)
		}
	}
	expect("worker", "$1\r\nv", "GET", "k")
	expect("stranger", "-WRONGPASS", "GET", "k")

	expect("worker", "-ERR", "EVAL", "return redis.call('geoadd', 'private')", "0")
	for _, name := range strings.Fields("sentinel token-123 pfadd PFADD sort copy move dump") {
		expect("worker", "-ERR", name, "private")
	}
	v.do("n1", "secret", "CLIENT", "TRACKING", "private")
	v.eventually("events", func() error {
		var got []string
		for _, e := range v.state.Snapshot().Events.All("") {
			text, _, _ := strings.Cut(e.Message, ",")
			got = append(got, e.Service+strings.TrimPrefix(text, "service "+e.Service+" sent the Redis command"))
		}
		if !slices.Equal(got, []string{"worker GEOADD", "worker PFADD", "worker SORT", "worker COPY", "worker MOVE", "cart CLIENT TRACKING"}) {
			return fmt.Errorf("%q", got)
		}
		return nil
	})

	conn := v.subscribe("n1", cart.ForGuest("worker").Password)
	v.expect("n1", ":1\r\n", "PUBLISH", "news", "x")
	if err := v.state.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error { tx.Delete(worker); return nil }); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(conn); err != nil {
		t.Errorf("the guest's connection: %v", err)
	}
	expect("worker", "-WRONGPASS", "GET", "k")
	v.expect("n1", "$1\r\nv\r\n", "GET", "k")
}

// New commands wait for the last node's upgrade, and subscriber counts follow the nodes.
func TestUpgradeAndNodeLoss(t *testing.T) {
	v := newTestCluster(t)
	v.put(cart)
	for _, id := range []string{"n1", "n2", "n3"} {
		v.put(memberNode(id)...)
		v.start(id)
	}
	v.voters("n1", 3)
	v.subscribe("n2", "secret")
	v.subscribe("n3", "secret")

	v.put(&holdfast.Node{ID: "n3", Name: "n3"})
	const refused = "-TRYAGAIN this command is available once all nodes of the session store are upgraded\r\n"
	v.expect("n1", refused, "RPOPLPUSH", "a", "b")
	v.expect("n1", refused, "BLPOP", "a", "1")
	v.expect("n1", "$3\r\nnil\r\n", "EVAL", "return type(cjson)", "0")
	v.put(memberNode("n3")...)
	v.expect("n1", "$-1\r\n", "RPOPLPUSH", "a", "b")

	v.replace("n2")
	v.expect("n1", ":2\r\n", "PUBLISH", "news", "x")
	v.stop("n3")
	for _, id := range []string{"n2", "n3"} { // on n2, only the agent is dead
		v.put(&holdfast.NodeStatus{Node: id, Role: holdfast.RoleMember, Liveness: holdfast.Dead})
	}
	v.expect("n1", ":1\r\n", "PUBLISH", "news", "x")
}
