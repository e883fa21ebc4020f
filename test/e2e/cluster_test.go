package e2e

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/test/netlab"
)

// clusterOf asks a node for its cluster, and fails without quorum. It is polled, so it uses the API instead of the CLI.
func clusterOf(n *netlab.Node) (api.ClusterView, error) {
	ctx, cancel := context.WithTimeout(n.T.Context(), 30*time.Second)
	defer cancel()
	client := api.Dial(n.Socket())
	defer client.Close()
	v, err := client.Cluster(ctx)
	if err == nil && v.Stale != nil {
		err = fmt.Errorf("%s has no quorum", n.Name)
	}
	return v, err
}

// joinFlags makes a token on a node and returns the flags that it prints.
func joinFlags(t netlab.TB, at *netlab.Node, more ...string) []string {
	t.Helper()
	line := at.Holdfast(at.Dir, append([]string{"cluster", "token"}, more...)...)
	words := strings.Fields(line)
	if len(words) != 6 || words[1] != "agent" {
		t.Fatalf("cluster token prints %q", line)
	}
	return words[2:]
}

// expectMembers waits until a node reports want members and a leader.
func expectMembers(t netlab.TB, at *netlab.Node, want int) (v api.ClusterView) {
	t.Helper()
	at.Eventually(3*time.Minute, fmt.Sprintf("%d members", want), func() (err error) {
		if v, err = clusterOf(at); err != nil {
			return err
		}
		members := 0
		for _, n := range v.Nodes {
			if n.Status.Role == "member" {
				members++
			}
		}
		if members != want || v.Voters != want || !v.Member || v.Leader == "" {
			return fmt.Errorf("%d members, %d voters, leader %q", members, v.Voters, v.Leader)
		}
		return nil
	})
	return v
}

// Three machines join a cluster one at a time. The leader is demoted and promoted again. A member
// with a corrupt log reports it and restores its state from the others. When the leader is lost,
// another member takes over and accepts writes.
func TestClusterJoinAndLeaderFailover(t *testing.T) {
	t.Parallel()
	s := netlab.Cluster(t, 3)
	first := s.Nodes[0]
	first.StartAgent()
	for _, n := range s.Nodes[1:] {
		n.StartAgent(joinFlags(t, first)...)
	}
	three := func() (v api.ClusterView) {
		for _, n := range s.Nodes {
			v = expectMembers(t, n, 3)
		}
		return v
	}
	leads, _, others := choose(s, three(), true)
	leads.Holdfast(leads.Dir, "node", "demote", leads.Name)
	expectMembers(t, others[0], 2)
	others[0].Holdfast(leads.Dir, "node", "promote", leads.Name)

	_, _, others = choose(s, three(), true)
	damaged := others[0]
	damaged.KillAgent()
	dir := damageLog(t, damaged)
	out, err := damaged.Command(netlab.Binary(t), "agent", "--data", damaged.DataDir(), "--run", damaged.RunDir()).CombinedOutput()
	if err == nil || !strings.Contains(string(out), " is damaged at byte ") || !strings.Contains(string(out), "remove "+dir) {
		t.Errorf("with a damaged log: %v, %s", err, out)
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	damaged.StartAgain()

	v := three()
	lost, _, rest := choose(s, v, true)
	lost.PowerOff()
	for _, n := range rest {
		n.Eventually(2*time.Minute, "another leads", func() error {
			now, err := clusterOf(n)
			if err == nil && now.Leader == v.Leader {
				err = fmt.Errorf("%s still leads", now.Leader)
			}
			return err
		})
		n.Holdfast(n.Dir, "node", "label", n.Name, "disk=ssd")
	}
}

// A node is removed while it runs replicas. Other nodes take them over, and it stops its replicas
// and helper processes. Its agent refuses to start until it rejoins.
func TestRemovedNodeRejoins(t *testing.T) {
	t.Parallel()
	s := three(t)
	a := deploy(t, s.Nodes[0], serverApp(t, 3, `VERSION=one`, ""))
	a.waitReady("web", 3)
	removed, id, rest := choose(s, expectMembers(t, s.Nodes[0], 3), false)
	others := app{rest[0], a.dir}
	if r := others.Try(a.dir, "node", "rm", removed.Name); r.Code == 0 {
		t.Error("a node with replicas is removed without --force")
	}
	others.run("node", "rm", "--force", removed.Name)
	others.Eventually(2*time.Minute, "its replicas run elsewhere", func() error {
		for _, r := range others.ready("web") {
			if r.Node == id {
				return fmt.Errorf("%s is on it", r.ID)
			}
		}
		return others.counts("web", 3)
	})
	others.Eventually(2*time.Minute, "nothing runs on it", func() error { return idle(removed) })
	out, err := removed.Command(netlab.Binary(t), "agent", "--data", removed.DataDir(), "--run", removed.RunDir()).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "this node was removed from the cluster at ") {
		t.Errorf("its next agent: %v, %s", err, out)
	}
	removed.StartAgent(joinFlags(t, rest[0])...)
	for _, n := range s.Nodes {
		expectMembers(t, n, 3)
	}
}

// A node is removed while its agent is down and its containers still run. The next agent learns of
// the removal, stops the containers and helper processes, and exits.
func TestNodeRemovedWhileAgentIsDown(t *testing.T) {
	variantOf(t, TestRemovedNodeRejoins)
	t.Parallel()
	s := three(t)
	a := deploy(t, s.Nodes[0], serverApp(t, 3, `VERSION=one`, ""))
	a.waitReady("web", 3)
	removed, id, rest := choose(s, expectMembers(t, s.Nodes[0], 3), false)
	others := app{rest[0], a.dir}
	var left []int
	for _, r := range others.ready("web") {
		if r.Node == id {
			left = append(left, r.Status.PID)
		}
	}
	removed.StopAgent()
	others.run("node", "rm", "--force", removed.Name)
	out, err := removed.Command(netlab.Binary(t), "agent", "--data", removed.DataDir(), "--run", removed.RunDir(), "--node", removed.Name,
		"--cgroup-parent", removed.CgroupParent(), "--registry", "127.0.0.1:5050").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "this node was removed from the cluster at ") || strings.Contains(string(out), "panic") {
		t.Errorf("its next agent: %v, %s", err, out)
	}
	if err := idle(removed); err != nil {
		t.Errorf("%v; its next agent said: %s", err, out)
	}
	for _, pid := range left {
		if removed.Command("kill", "-0", fmt.Sprint(pid)).Run() == nil {
			t.Errorf("process %d of a replica still runs there", pid)
		}
	}
}

// idle returns an error while a process of holdfast runs on n.
func idle(n *netlab.Node) error {
	for _, process := range []string{"agent", "supervisor", "gateway"} {
		if pid := n.Process(process); pid != 0 {
			return fmt.Errorf("%s runs its %s", n.Name, process)
		}
	}
	return nil
}

// damageLog corrupts the middle of a member's log and returns its state directory.
func damageLog(t *testing.T, n *netlab.Node) (dir string) {
	t.Helper()
	dir = filepath.Join(n.DataDir(), "etcd", "etcd")
	files, err := filepath.Glob(filepath.Join(dir, "member", "wal", "*.wal"))
	if err != nil || len(files) == 0 {
		t.Fatalf("the log of %s is %q, %v", n.Name, files, err)
	}
	file := files[len(files)-1]
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	middle := len(bytes.TrimRight(data, "\x00")) / 2
	clear(data[middle : middle+512])
	if err := os.WriteFile(file, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}
