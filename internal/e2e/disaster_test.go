package e2e

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/netlab"
)

// shopWithVolume is the shop, and a service db with the volume shop_data.
func shopWithVolume(t *testing.T) string {
	t.Helper()
	return shop(t, "web", 3) + fmt.Sprintf(`  db:
    x-holdfast:
      go: {dir: %q, package: ./internal/e2e/server}
    environment: [VERSION=one]
    volumes: ["data:/data"]
volumes:
  data:
`, repository(t))
}

// refuses runs a command that must fail with an error that contains want.
func (a app) refuses(want string, args ...string) {
	a.T.Helper()
	if r := a.Try(a.dir, args...); r.Code == 0 || !strings.Contains(r.Err, want) {
		a.T.Fatalf("holdfast %s: exit code %d, want an error with %q:\n%s%s", strings.Join(args, " "), r.Code, want, r.Out, r.Err)
	}
}

func awaitNoQuorum(n *netlab.Node) {
	n.T.Helper()
	n.Eventually(time.Minute, "cluster status reports no quorum", func() error {
		if r := n.Try(n.Dir, "cluster", "status"); r.Code == 0 || !strings.Contains(r.Err, "no quorum") {
			return fmt.Errorf("exit code %d: %s%s", r.Code, r.Out, r.Err)
		}
		return nil
	})
}

// Two of three members are lost. The third says so, also after a reboot, and is recovered with its sessions. The former members
// return together, find that they were removed, and stop.
func TestQuorumIsLostAndRecovered(t *testing.T) {
	t.Parallel()
	compose := shopWithVolume(t)
	s := three(t)
	survivor, lost := s.Nodes[0], s.Nodes[1:]
	survivor.Holdfast(survivor.Dir, "volume", "create", "shop_data")
	a := deploy(t, survivor, compose)
	a.waitReady("web", 3)
	a.Eventually(time.Minute, "three nodes keep the sessions", func() error {
		client := api.Dial(a.Socket())
		defer client.Close()
		if spaces, err := client.Sessions(t.Context()); err != nil || len(spaces) != 1 || len(spaces[0].Voters) != 3 {
			return fmt.Errorf("%+v, %v", spaces, err)
		}
		return nil
	})
	v := visit(a, "", "ada")
	v.buys("tea")
	a.refuses("has a quorum", "cluster", "recover", "--yes")

	for _, n := range lost {
		n.PowerOff()
	}
	cut := time.Now()
	awaitNoQuorum(survivor)
	t.Logf("the loss of quorum was reported after %s", time.Since(cut))
	a.refuses("no quorum", "doctor")

	survivor.PowerOff()
	survivor.Boot()
	survivor.StartWithoutQuorum()
	a.refuses("no quorum", "cluster", "status")
	a.refuses("waiting for quorum", "scale", "web=1")
	if r := a.Try(a.dir, "ps"); r.Code != 0 || !strings.Contains(r.Err, "s old") || len(a.ready("db")) > 0 {
		t.Errorf("ps after the reboot: exit code %d\n%s%s", r.Code, r.Out, r.Err)
	}
	if logs := a.run("logs", "db"); !strings.Contains(logs, "listening as one") {
		t.Errorf("the logs without quorum are %q", logs)
	}
	a.run("volume", "export", "shop_data", "data.tar")

	a.refuses("Node "+lost[0].Name+" is removed", "cluster", "recover")
	begin := time.Now()
	a.run("cluster", "recover", "--yes")
	v.buys("tea")
	t.Logf("the cart was served %s after the recovery began", time.Since(begin))
	a.waitReady("db", 1)

	s.Isolate(survivor)
	for _, n := range lost {
		n.Boot()
		n.StartWithoutQuorum()
	}
	lost[0].Eventually(time.Minute, "the former members accept a write", func() error {
		if r := lost[0].Try(a.dir, "node", "label", survivor.Name, "merged=yes"); r.Code != 0 {
			return errors.New(r.Err)
		}
		return nil
	})
	s.Heal()
	for _, n := range lost {
		n.Eventually(2*time.Minute, "the former member stops", func() error { return idle(n) })
	}
	if nodes := expectMembers(t, survivor, 1).Nodes; len(nodes) != 1 || len(nodes[0].Standing.Labels) > 0 {
		t.Errorf("the recovered cluster has the nodes %+v", nodes)
	}
	v.buys("tea")
}

// A backup is restored on three empty nodes, which serve the shop with its carts. Then one of them gets another address, and then all.
func TestBackupIsRestoredAndNodesAreRenumbered(t *testing.T) {
	t.Parallel()
	old := deploy(t, started(t), shopWithVolume(t))
	v := visit(old, "", "ada")
	v.buys("tea")
	old.run("cluster", "backup", "cluster.age", "--key", "backup.key")
	old.run("volume", "export", "shop_data", "data.tar")
	old.refuses("has apps", "cluster", "restore", "cluster.age", "--key", "backup.key")
	old.PowerOff()
	backup, err := os.ReadFile(filepath.Join(old.dir, "cluster.age"))
	if err == nil {
		err = os.WriteFile(filepath.Join(old.dir, "half.age"), backup[:len(backup)/2], 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}

	s := netlab.Cluster(t, 3)
	a := app{s.Nodes[0], old.dir}
	scheduled := t.TempDir()
	key, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	a.StartAgent("--backup-dir", scheduled, "--backup-recipient", key.Recipient().String())
	a.refuses("damaged or incomplete", "cluster", "restore", "half.age", "--key", "backup.key")
	buysAt := func(nodes ...*netlab.Node) {
		t.Helper()
		for _, n := range nodes {
			v.app, v.client.Transport = app{n, a.dir}, n.Client().Transport
			v.buys("tea")
		}
	}
	begin := time.Now()
	a.run("cluster", "restore", "cluster.age", "--key", "backup.key")
	buysAt(a.Node)
	t.Logf("the cart was served %s after the restore of %d bytes began", time.Since(begin), len(backup))
	if len(a.ready("db")) > 0 {
		t.Error("db runs without its volume")
	}
	a.run("volume", "import", "shop_data", "data.tar")
	a.waitReady("db", 1)
	for _, n := range s.Nodes[1:] {
		n.StartAgent(joinFlags(t, a.Node)...)
	}
	for _, n := range s.Nodes {
		expectMembers(t, n, 3)
	}
	buysAt(s.Nodes...)
	pattern := filepath.Join(scheduled, "holdfast-"+expectMembers(t, a.Node, 3).ID+"-*.age")
	a.Eventually(2*time.Minute, "there is a scheduled backup", func() error { return a.Command("sh", "-c", "ls "+pattern).Run() })

	addresses := map[string]netip.Addr{}
	move := func(n *netlab.Node, to netip.Addr) {
		addresses[n.Name] = to
		n.Output("sh", "-c", fmt.Sprintf("ip -4 addr flush dev eth0 && ip addr add %s/24 dev eth0", to))
	}
	followed := func() error {
		view, err := clusterOf(a.Node)
		for _, n := range view.Nodes {
			if want, moved := addresses[n.Name]; moved && n.Address != want || n.Standing.Dead() {
				return fmt.Errorf("%s is %s at %s", n.Name, n.Standing.Liveness, n.Address)
			}
		}
		return err
	}
	move(s.Nodes[2], s.Nodes[2].Address().Next())
	a.Eventually(time.Minute, "the cluster follows one node", followed)
	buysAt(s.Nodes[2])

	readdress := []string{"cluster", "readdress"}
	for i, n := range s.Nodes {
		move(n, netip.AddrFrom4([4]byte{192, 168, 178, byte(1 + i)}))
		readdress = append(readdress, addresses[n.Name].String())
	}
	awaitNoQuorum(a.Node)
	for _, n := range s.Nodes {
		n.Eventually(2*time.Minute, n.Name+" has a quorum", func() error {
			if _, err := clusterOf(n); err != nil {
				return fmt.Errorf("%w; readdress: %+v", err, n.Try(n.Dir, readdress...))
			}
			return nil
		})
	}
	a.Eventually(time.Minute, "the cluster follows all nodes", followed)
	buysAt(s.Nodes...)
}
