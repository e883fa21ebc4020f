package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/agent/datadir"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/test/netlab"
)

const (
	floatingIP   = "192.168.77.100"
	floatingIPv6 = "fd77::100"
	providerIP   = "203.0.113.7"
)

// attachClient adds a machine without an agent to s.
func attachClient(t *testing.T, s *netlab.Segment) *netlab.Node {
	client := netlab.New(t, "client")
	s.Attach(client)
	return client
}

func hasAddress(n *netlab.Node, addr string) bool {
	return strings.Contains(n.Output("ip", "-o", "addr"), " "+addr+"/")
}

// holderOf waits until exactly one of nodes has addr, and returns it.
func holderOf(addr string, nodes ...*netlab.Node) (holder *netlab.Node) {
	nodes[0].T.Helper()
	nodes[0].Eventually(time.Minute, "one node holds "+addr, func() error {
		holders := slices.DeleteFunc(slices.Clone(nodes), func(n *netlab.Node) bool { return !hasAddress(n, addr) })
		if len(holders) != 1 {
			log, _ := os.ReadFile(filepath.Join(nodes[0].RunDir(), "keepalived/keepalived.log"))
			return fmt.Errorf("%d do; the log of %s:\n%s", len(holders), nodes[0].Name, log)
		}
		holder = holders[0]
		return nil
	})
	return holder
}

// awaitResponse waits until the status line and body of a response from host contain want.
func awaitResponse(from *netlab.Node, host, port, path, want string) {
	from.T.Helper()
	from.Eventually(time.Minute, host+path+" responds with "+want, func() error {
		c := from.Client()
		defer c.CloseIdleConnections()
		c.Timeout = time.Second
		resp, err := c.Get("http://" + net.JoinHostPort(host, port) + path)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		if got := resp.Status + ": " + string(body); !strings.Contains(got, want) {
			return fmt.Errorf("got %s", got)
		}
		return nil
	})
}

// awaitAllReplicas waits until a container on from reaches the replicas of web on all three nodes.
func awaitAllReplicas(a app, from *netlab.Node) {
	a.T.Helper()
	a.Eventually(time.Minute, "a container of "+from.Name+" reaches all others", func() error {
		ready := a.ready("web")
		id, _ := datadir.NodeID(from.DataDir()) // "" is no replica's node
		i := slices.IndexFunc(ready, func(r api.ReplicaView) bool { return r.Node == id })
		if len(ready) != 3 || i < 0 {
			return fmt.Errorf("%d are ready", len(ready))
		}
		for _, r := range ready {
			if _, err := a.in(ready[i].ID, "get", fmt.Sprintf("http://%s:8080/", r.Addresses["default"])); err != nil {
				return err
			}
		}
		return nil
	})
}

// Floating IPs and health checks follow a drain and a dead agent, and keep working on the last node, which has no quorum.
func TestIngress(t *testing.T) {
	t.Parallel()
	s := three(t)
	nodes := s.Nodes
	client := attachClient(t, s)
	for i, n := range s.Nodes {
		n.Output("ip", "addr", "add", fmt.Sprintf("fd77::%d/64", i+1), "dev", "eth0", "nodad")
	}
	a := deploy(t, nodes[0], strings.Replace(serverApp(t, 3, "VERSION=one", ""), "replicas: 3", "mode: global", 1))
	if r := a.Try(a.dir, "up"); !strings.Contains(r.Err, "remedy: holdfast cluster ingress add-ip") {
		t.Errorf("up names no single point of failure: %s", r.Err)
	}
	if r := a.Try(a.dir, "ingress", "add-ip", client.Address().String()); r.Code == 0 || !strings.Contains(r.Err, "in use by 02:00:") {
		t.Errorf("took the address of another machine: %+v", r)
	}
	// The provider refuses n1, which wins the first election.
	hook := filepath.Join(t.TempDir(), "assign")
	if err := os.WriteFile(hook, []byte("#!/bin/sh\n[ $2 != n1 ] && echo $1 $2 >$0.out\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	routed := func(among ...*netlab.Node) {
		t.Helper()
		a.Eventually(time.Minute, "the hook has routed the address to its holder", func() error {
			if got, _ := os.ReadFile(hook + ".out"); string(got) != providerIP+" "+holderOf(providerIP, among...).Name+"\n" {
				return fmt.Errorf("it wrote %q", got)
			}
			return nil
		})
	}
	a.run("ingress", "set", "--health-port", "7480", "--drain-delay", "1m")
	a.run("ingress", "add-ip", floatingIP)
	a.run("ingress", "add-ip", floatingIPv6)
	t.Log(a.Try(a.dir, "ingress", "add-ip", providerIP, "--hook", hook))
	routed(nodes...)
	serves := func() {
		t.Helper()
		awaitResponse(client, floatingIP, "80", "/", "200 OK")
		awaitResponse(client, floatingIPv6, "80", "/", "200 OK")
	}
	health := func(n *netlab.Node, path, want string) {
		t.Helper()
		awaitResponse(client, n.Address().String(), "7480", path, want)
	}
	movesFrom := func(old *netlab.Node) {
		t.Helper()
		holderOf(floatingIP, slices.DeleteFunc(slices.Clone(nodes), func(n *netlab.Node) bool { return n == old })...)
		holderOf(floatingIP, nodes...)
		serves()
	}
	serves()

	// The holder repairs its kernel's network, and a node whose containers are cut off says so.
	damaged := holderOf(floatingIP, nodes...)
	for _, harm := range []func(){damaged.FlapLink, damaged.FlushRoutes, damaged.FlushAddresses, damaged.ResetSysctls} {
		harm()
		began := time.Now()
		awaitAllReplicas(a, damaged)
		t.Logf("traffic between nodes resumed after %.1f s", time.Since(began).Seconds())
		serves()
		awaitResponse(client, fmt.Sprintf("fd77::%d", slices.Index(nodes, damaged)+1), "80", "/", "200 OK")
	}
	s.BreakContainerNetwork(damaged)
	a.Eventually(time.Minute, "the node blames itself", func() error {
		if log, _ := os.ReadFile(filepath.Join(damaged.Dir, "agent.log")); !strings.Contains(string(log), "ownFault=true") {
			return errors.New("its log does not say so")
		}
		return nil
	})
	s.Heal()
	awaitAllReplicas(a, damaged)
	serves()

	first, drain := holderOf(floatingIP, nodes...), make(chan netlab.Result, 1)
	health(first, "/health/strict", "200 OK: ok")
	go func() { drain <- a.Try(a.dir, "node", "drain", first.Name) }()
	health(first, "/health", "503 Service Unavailable: draining")
	movesFrom(first)
	if out := a.run("node", "ls"); !strings.Contains(out, "about to drain") {
		t.Errorf("the drain did not wait: %s", out)
	}
	if a.run("node", "undrain", first.Name); !strings.Contains((<-drain).Err, "canceled") {
		t.Error("the drain did not report that it was canceled")
	}
	health(first, "/health", "200 OK")
	a.run("ingress", "set", "--drain-delay", "1s")
	if out := a.run("node", "drain", first.Name); !strings.Contains(out, ", drained") {
		t.Errorf("drain: %s", out)
	}
	a.run("node", "undrain", first.Name)

	first.Output("nft", "table ip firewall { chain input { type filter hook input priority 0; ip protocol 112 drop; }; }")
	a.Eventually(time.Minute, "a firewall that blocks VRRP is reported", func() error {
		if got := a.Try(a.dir, "alerts").Out + a.Try(a.dir, "safety").Err; !strings.Contains(got, "allow VRRP") || !strings.Contains(got, "may not fail over") {
			return fmt.Errorf("got %s", got)
		}
		return nil
	})
	first.Output("nft", "delete table ip firewall")

	second := holderOf(floatingIP, nodes...)
	second.KillAgent()
	movesFrom(second)
	second.StartAgain()
	expectMembers(t, second, 3)
	a.waitReady("web", 3)

	a.run("ingress", "add-ip", "192.168.77.101", "--nodes", "n2")
	holderOf("192.168.77.101", nodes[1])
	a.run("ingress", "rm-ip", "192.168.77.101")
	a.Eventually(time.Minute, "the address is released", func() error {
		if hasAddress(nodes[1], "192.168.77.101") {
			return os.ErrExist
		}
		return nil
	})

	last, other := nodes[2], nodes[1]
	if holderOf(floatingIP, nodes...) == last {
		last, other = other, last
	}
	off := time.Now()
	nodes[0].PowerOff()
	other.PowerOff()
	holderOf(floatingIP, last)
	t.Logf("without quorum, the address moved after %.1f s", time.Since(off).Seconds())
	serves()
	routed(last)
	health(last, "/health", "200 OK: degraded: no quorum")
	health(last, "/health/strict", "503")
}
