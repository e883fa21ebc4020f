package e2e

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

// shopWithVolume is the shop, and a service db with the volume shop_data.
func shopWithVolume(t *testing.T) string {
	t.Helper()
	return shop(t, "web", 3) + fmt.Sprintf(`  db:
    x-holdfast:
      go: {dir: %q, package: ./test/e2e/server}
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

// Two of three members are lost. The third reports the loss of quorum, also after a reboot, and is
// recovered with its sessions. The former members return together, find that they were removed, and
// start nothing.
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
			return fmt.Errorf("%+v, %v", spaces, err) //nolint:errorlint // the error may be nil
		}
		return nil
	})
	v := visit(a, "", "ada")
	v.buys("tea")
	a.refuses("has a quorum", "cluster", "recover", "--yes")

	var followed atomic.Value // all that the follower has printed
	followed.Store("")
	go survivor.Follow(t.Context(), func(line string) { followed.Store(followed.Load().(string) + line + "\n") },
		"sh", "-c", fmt.Sprintf("HOLDFAST_SOCKET=%s exec %s events --follow 2>&1", survivor.Socket(), netlab.Binary(t)))
	awaitFollowed := func(text string) {
		a.Eventually(time.Minute, "events --follow prints "+text, func() error {
			if printed := followed.Load().(string); !strings.Contains(printed, text) {
				return errors.New(printed)
			}
			return nil
		})
	}
	awaitFollowed("node.joined")
	remote := laptop{survivor, t.TempDir()}
	remote.join(survivor, "ada", "--role", "admin")
	asAda := []string{"--context", "ada", "--node", survivor.Address().String() + ":7443"}
	remoteLogs := remote.command(a.dir, append(asAda, "logs", "--follow", "db")...)
	remoteOut, err := remoteLogs.StdoutPipe()
	if err == nil {
		err = remoteLogs.Start()
	}
	if err == nil {
		_, err = remoteOut.Read(make([]byte, 1))
	}
	if err != nil {
		t.Fatal(err)
	}
	remoteEnded := make(chan error, 1)
	go func() { remoteEnded <- remoteLogs.Wait() }()

	for _, n := range lost {
		n.PowerOff()
	}
	cut := time.Now()
	awaitNoQuorum(survivor)
	t.Logf("the loss of quorum was reported after %s", time.Since(cut))
	a.refuses("no quorum", "doctor")
	awaitFollowed("no quorum")
	a.Eventually(time.Minute, "the stream of a remote user, who may have been removed, ends", func() error {
		if len(remoteEnded) == 0 {
			return errors.New("it is open")
		}
		return nil
	})
	remote.ok(a.dir, append(asAda, "ps")...)
	if _, errs, code := remote.try(a.dir, append(asAda, "volume", "export", "shop_data", "remote.tar")...); code == 0 || !strings.Contains(errs, "still admitted") {
		t.Errorf("a remote user's export without quorum: exit code %d: %s", code, errs)
	}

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

	var returning sync.WaitGroup
	for _, n := range lost {
		n.Boot()
	}
	for _, n := range lost {
		returning.Go(func() {
			if log := runAgentToItsEnd(n); !strings.Contains(log, "was removed from the cluster") || strings.Contains(log, "agent started") {
				t.Errorf("the former member %s must learn of its removal before it runs anything:\n%s", n.Name, log)
			}
		})
	}
	returning.Wait()
	v.buys("tea")
}

// runAgentToItsEnd runs the agent of a node that is expected to refuse to start, and returns its log.
func runAgentToItsEnd(n *netlab.Node) string {
	out, _ := n.Command("timeout", "120", netlab.Binary(n.T), "agent", "--data", n.DataDir(), "--run", n.RunDir(), "--node", n.Name,
		"--cgroup-parent", n.CgroupParent(), "--registry", "127.0.0.1:5050").CombinedOutput()
	return string(out)
}

// A partitioned member is not recovered while a worker reaches the quorum. When it is recovered in a complete partition, and that
// heals, the other members stop without merging their state, and the worker follows the recovered member.
func TestRecoveryOfAPartitionedMember(t *testing.T) {
	variantOf(t, TestQuorumIsLostAndRecovered)
	t.Parallel()
	s := netlab.Cluster(t, 4)
	s.StartAgents()
	var members []*netlab.Node
	var worker *netlab.Node
	view := expectMembers(t, s.Nodes[0], 3)
	slices.SortFunc(view.Nodes, func(x, y api.NodeView) int { return strings.Compare(x.ID, y.ID) }) // the order in which a worker could try them
	for _, v := range view.Nodes {
		n := s.Nodes[slices.IndexFunc(s.Nodes, func(n *netlab.Node) bool { return n.Name == v.Name })]
		if v.Status.Role == holdfast.RoleMember {
			members = append(members, n)
		} else {
			worker = n
		}
	}
	survivor, majority := members[0], members[1:]
	seesLabel := func(key string) func() error {
		return func() error {
			view, err := clusterOf(worker)
			if err == nil && !slices.ContainsFunc(view.Nodes, func(n api.NodeView) bool { return n.Status.Labels[key] != "" }) {
				err = errors.New("no node has the label " + key)
			}
			return err
		}
	}
	for _, n := range members {
		expectMembers(t, n, 3)
	}

	cutFromMajority := func(from *netlab.Node) {
		for _, n := range majority {
			s.Cut(from, n)
			s.Cut(n, from)
		}
	}
	cutFromMajority(worker)
	retryAt(survivor, "node", "label", survivor.Name, "followed=yes")
	worker.Eventually(time.Minute, "the worker follows the member that is to be partitioned", seesLabel("followed"))
	s.Heal()

	cutFromMajority(survivor)
	awaitNoQuorum(survivor)
	retryAt(majority[0], "node", "label", survivor.Name, "majority=yes")
	worker.Eventually(time.Minute, "the worker follows the majority", seesLabel("majority"))
	app{survivor, survivor.Dir}.refuses("node "+worker.Name+" still reaches a quorum", "cluster", "recover", "--yes")

	s.Isolate(survivor)
	survivor.Holdfast(survivor.Dir, "cluster", "recover", "--yes")
	retryAt(survivor, "node", "label", survivor.Name, "recovered=yes")
	s.Heal()
	for _, n := range majority {
		n.Eventually(2*time.Minute, "the former member stops and keeps its state", func() error {
			if len(dataFiles(n, "superseded-*/etcd")) != 1 {
				return errors.New("there is no superseded state")
			}
			return idle(n)
		})
	}
	worker.Eventually(2*time.Minute, "the worker follows the recovered member", seesLabel("recovered"))
	if seesLabel("majority")() == nil {
		t.Error("the recovered cluster has a write of the former members")
	}
}

// A backup is restored on three empty nodes, which serve the shop with its carts. Then one node
// changes its address, and then all do.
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
	a.StartAgent("--backup-to", scheduled, "--backup-recipient", key.Recipient().String())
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
	pattern := filepath.Join(scheduled, "cluster", expectMembers(t, a.Node, 3).ID, "*", "*.age")
	a.Eventually(2*time.Minute, "there is a scheduled backup", func() error { return a.Command("sh", "-c", "ls "+pattern).Run() })

	addresses := map[string]netip.Addr{}
	move := func(n *netlab.Node, to netip.Addr) {
		addresses[n.Name] = to
		n.Output("sh", "-c", fmt.Sprintf("ip -4 addr flush dev eth0 && ip addr add %s/24 dev eth0", to))
	}
	followed := func() error {
		view, err := clusterOf(a.Node)
		for _, n := range view.Nodes {
			if want, moved := addresses[n.Name]; moved && n.Address != want || n.Status.Dead() {
				return fmt.Errorf("%s is %s at %s", n.Name, n.Status.Liveness, n.Address)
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
