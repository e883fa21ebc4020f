package e2e

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/store/etcd/etcdtest"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

// Three members use an external etcd, and a fourth node is a worker. The leader loses power:
// another member takes over, and the replicas are rescheduled. Then etcd is lost: running replicas
// continue, and changes fail with an explanation.
func TestExternalEtcd(t *testing.T) {
	t.Parallel()
	s := netlab.ClusterOn(t, netip.MustParsePrefix("192.168.79.0/24"), 4)
	at := netip.MustParseAddr("192.168.79.200")
	s.AttachHost("hfetcd", at)
	certs := etcdtest.Certify(t, at.AsSlice())
	etcd := etcdtest.Start(t, etcdtest.Config{Host: at.String(), TLS: certs, MaxOps: 10_000, MaxBytes: 8 << 20})
	url := "https://" + etcd.Addr
	flags := []string{"--etcd", url, "--etcd-ca", certs.CAFile, "--etcd-cert", certs.CertFile, "--etcd-key", certs.KeyFile}
	first, follower := s.Nodes[0], s.Nodes[3]
	first.StartAgent(flags...)
	for _, n := range s.Nodes[1:3] {
		n.StartAgent(append(joinFlags(t, first), flags...)...)
	}
	follower.StartAgent(joinFlags(t, first)...)
	refuse := func(want string, more ...string) {
		t.Helper()
		dir := t.TempDir()
		args := append([]string{"agent", "--data", dir + "/data", "--run", dir + "/run", "--node", "other", "--listen", "off", "--registry", "off"}, more...)
		if r := follower.Try(dir, args...); r.Code == 0 || !strings.Contains(r.Err, want) {
			t.Errorf("an agent with %v: exit %d, %s%s; want %q", more, r.Code, r.Out, r.Err, want)
		}
	}
	refuse("has the state of another cluster", flags...)
	refuse("check --etcd-ca", flags[:4]...)
	first.StopAgent()
	if r := first.Try(first.Dir, "agent", "--data", first.DataDir(), "--run", t.TempDir()); r.Code == 0 || !strings.Contains(r.Err, "use --etcd "+url) {
		t.Errorf("a member without --etcd: exit %d, %s", r.Code, r.Err)
	}
	first.StartAgain()

	a := deploy(t, first, serverApp(t, 4, `VERSION=one`, ""))
	a.waitReady("web", 4)
	a.run("cluster", "rotate-ca", "--yes", "--timeout", "3m")
	v, err := clusterOf(first)
	if err != nil {
		t.Fatal(err)
	}
	var lost *netlab.Node
	for _, n := range v.Nodes {
		want := holdfast.RoleMember
		if n.Name == follower.Name {
			want = holdfast.RoleWorker
		}
		if n.Status.Role != want {
			t.Errorf("node %s is %s, not %s", n.Name, n.Status.Role, want)
		}
		if n.ID == v.Leader {
			lost = s.Nodes[slices.IndexFunc(s.Nodes, func(at *netlab.Node) bool { return at.Name == n.Name })]
		}
	}
	if lost == nil || !slices.Equal(v.Etcd, []string{url}) {
		t.Fatalf("node %q decides, the state is at %v", v.Leader, v.Etcd)
	}
	if r := first.Try(first.Dir, "node", "promote", follower.Name); r.Code == 0 || !strings.Contains(r.Err, "joined with --etcd") {
		t.Errorf("promote: exit %d, %s", r.Code, r.Err)
	}
	a.Node = s.Nodes[slices.IndexFunc(s.Nodes, func(n *netlab.Node) bool { return n != lost && n != follower })]
	off := time.Now()
	lost.PowerOff()
	a.Eventually(time.Minute, "four replicas elsewhere", func() error {
		ready := 0
		for _, r := range a.ready("web") {
			if r.Node != v.Leader {
				ready++
			}
		}
		if ready < 4 {
			return fmt.Errorf("%d are ready", ready)
		}
		return nil
	})
	t.Logf("power off of the node that decides → its replicas are ready elsewhere: %s", time.Since(off).Round(10*time.Millisecond))

	etcd.Stop()
	if _, err := a.get("/"); err != nil {
		t.Errorf("without etcd: %v", err)
	}
	if r := a.Try(a.dir, "scale", "web=5"); r.Code == 0 || !strings.Contains(r.Err, "etcd") {
		t.Errorf("scale without etcd: exit %d, %s", r.Code, r.Err)
	}
}
