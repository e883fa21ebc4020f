package network

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"
)

// sh runs a script on the node and returns its output.
func (m *member) sh(script string) string {
	m.t.Helper()
	var out []byte
	if err := m.box.do(func() (err error) { out, err = exec.Command("sh", "-ec", script).CombinedOutput(); return err }); err != nil {
		m.t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

// startResync runs the node's repair loop in its namespace, until it is closed.
func (m *member) startResync() {
	n := m.Network
	n.wg.Go(func() { _ = m.box.do(func() error { n.resync(); return nil }) })
}

// kernelState returns the lines that describe what the node owns, sorted.
func (m *member) kernelState() []string {
	lines := strings.Split(m.sh(`ip -4 route; ip -4 -br address show lo | tr ' ' '\n'; ip -4 neighbor show nud permanent; bridge fdb | grep dst || true
cd /proc/sys/net; grep . ipv4/ip_forward ipv4/conf/[eh]*/forwarding ipv4/conf/hf*/rp_filter ipv4/conf/hfv-*/route_localnet ipv6/conf/hf*/disable_ipv6 || true
ip -o link show up | grep -o ' hf[^:@]*\|mtu [0-9]*'; nft list tables`), "\n")
	slices.Sort(lines)
	return lines
}

func eventually(t *testing.T, what string, check func() error) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		if err := check(); err == nil {
			return
		} else if time.Now().After(end) {
			t.Fatalf("%s: %v", what, err)
		}
	}
}

func TestKernelStateIsRepaired(t *testing.T) {
	eachPath(t, func(t *testing.T, c *cluster, a, b *member) {
		client := c.run(a, "client", 1, "back=10.208.0.1")
		c.run(b, "web", 1, "back=10.208.0.2").echo("web", 80)
		c.service("web", on("back", "10.208.15.254"))
		c.apply()
		a.names.Set(Zone(c.tableOf(a)))
		answers(t, client, "tcp", "10.208.15.254:80", "web", "10.208.0.1")
		want := a.kernelState()
		a.startResync()
		manager := fmt.Sprintf(`
ip address replace 127.0.0.1/8 dev lo; ip address replace %[1]s/24 dev eth0
ip route replace 192.168.1.0/24 dev eth0 proto kernel src %[1]s; ip route replace default via 192.168.1.254`, a.self.Address)
		const ours = "for l in $(ls /proc/sys/net/ipv4/conf | grep ^hf); do "
		for _, harm := range []string{
			"ip link set eth0 down; sleep 0.2; ip link set eth0 up" + manager,
			"ip -4 route flush table main" + manager,
			"ip route del 10.208.0.1",
			"ip route del 10.208.0.2",
			"ip -4 address flush to 0.0.0.0/0" + manager,
			"ip address del 169.254.1.1/32 dev lo",
			"ip -4 neighbor flush to 0.0.0.0/0 nud all",
			"bridge fdb | grep dst | while read mac _; do bridge fdb del $mac dev hf-vxlan; done",
			"echo 0 >/proc/sys/net/ipv4/ip_forward",
			"echo 0 >/proc/sys/net/ipv4/conf/eth0/forwarding",
			"echo 1 | tee /proc/sys/net/ipv4/conf/*/rp_filter",
			"echo 0 | tee /proc/sys/net/ipv4/conf/*/route_localnet",
			"echo 0 | tee /proc/sys/net/ipv6/conf/*/disable_ipv6 || true",
			ours + "ip link set $l down; done",
			ours + "ip link set $l mtu 1300; done",
			"ip link del hf-vxlan || true",
			"nft flush ruleset",
		} {
			a.sh(harm)
			began := time.Now()
			eventually(t, harm, func() error {
				if got := a.kernelState(); !slices.Equal(got, want) {
					return fmt.Errorf("the kernel has\n%q\nwant\n%q", got, want)
				}
				return nil
			})
			answers(t, client, "tcp", "10.208.15.254:80", "web", "10.208.0.1")
			if reply := exchange(t, client, "udp", "web.", 1); len(reply.Answer) != 1 {
				t.Errorf("%s: names: %v", harm, reply)
			}
			t.Logf("%4d ms after %.50q", time.Since(began).Milliseconds(), harm)
		}
	})
}

// A repair that caused notifications would trigger itself forever.
func TestRepairOfAnIntactNodeChangesNothing(t *testing.T) {
	eachPath(t, func(t *testing.T, c *cluster, a, b *member) {
		c.run(a, "client", 1, "back=10.208.0.1")
		c.run(b, "web", 1, "back=10.208.0.2")
		c.apply()
		a.in(t, func() {
			eventually(t, "a repair is silent", func() error { // the links are still coming up at first
				a.watcher.take()
				must(t, a.restore(damage{all: true}))
				time.Sleep(200 * time.Millisecond)
				if d := a.watcher.take(); d.all || len(d.links)+len(d.neighbors) > 0 {
					return fmt.Errorf("it caused %v", d)
				}
				return nil
			})
		})
	})
}

func TestIdleCheckDoesNotGrowWithSandboxes(t *testing.T) {
	if !onNode(t) {
		return
	}
	n := newNode(t)
	n.net("front", "10.208.0.0/20", false)
	cost := func(sandboxes int) float64 {
		for i := len(n.table.Endpoints) + 1; i <= sandboxes; i++ {
			n.replica("web", i, fmt.Sprint("front=10.208.0.", i))
		}
		n.apply()
		return testing.AllocsPerRun(20, func() { must(t, n.restore(damage{})) })
	}
	if one, many := cost(1), cost(30); many > one+25 {
		t.Errorf("%.0f allocations with one sandbox, and %.0f with 30", one, many)
	}
}

func TestRoutesFlushedWithoutAnAgentAreRepaired(t *testing.T) {
	if !onNode(t) {
		return
	}
	c := newCluster(t)
	a := c.join(1, "")
	client, web := c.run(a, "client", 1, "back=10.208.0.1"), c.run(a, "web", 1, "back=10.208.0.2")
	web.echo("web", 80)
	c.apply()
	must(t, a.Close())
	a.sh("ip route flush table main")
	a.in(t, a.open)
	_, err := a.Adopt(context.Background(), map[string]string{client.id: client.path(), web.id: web.path()})
	must(t, err)
	c.apply()
	a.startResync()
	answers(t, client, "tcp", "10.208.0.2:80", "web", "10.208.0.1")
}

func TestTunnelsFollowTheUnderlaysMTU(t *testing.T) {
	eachPath(t, func(t *testing.T, c *cluster, a, b *member) {
		client := c.run(a, "client", 1, "back=10.208.0.1")
		c.run(b, "web", 1, "back=10.208.0.2").echo("web", 80)
		c.apply()
		for _, mtu := range []int{1400, 1500} {
			a.sh(fmt.Sprint("ip link set eth0 mtu ", mtu))
			a.self.Link.MTU = mtu
			c.apply()
			path := PathBetween(a.self.Link, b.self.Link)
			name := map[Path]string{Routes: "eth0", VXLAN: vxlanLink, WireGuard: a.cfg.Tunnel}[path]
			if got := a.sh("ip link show " + name); !strings.Contains(got, fmt.Sprint("mtu ", mtu-path.overhead())) {
				t.Errorf("over an MTU of %d: %s", mtu, got)
			}
			answers(t, client, "tcp", "10.208.0.2:80", "web", "10.208.0.1")
			must(t, big(client, "10.208.0.2:80"))
		}
	})
}

func TestFailingRepairIsReported(t *testing.T) {
	if !onNode(t) {
		return
	}
	c := newCluster(t)
	a := c.join(1, "")
	c.join(1, "")
	c.apply()
	a.startResync()
	a.sh("ip route add prohibit 192.168.1.2")
	eventually(t, "the failure is reported", func() error {
		if err := a.Unrepaired(); err == nil || !strings.Contains(err.Error(), "node2") {
			return fmt.Errorf("got %w", err)
		}
		return nil
	})
	a.sh("ip route del prohibit 192.168.1.2")
	eventually(t, "the report ends", a.Unrepaired)
}
