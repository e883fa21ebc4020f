package network

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Admins look at the rules with nft, which must understand them.
func TestRulesCanBeListed(t *testing.T) {
	if !onNode(t) {
		return
	}
	n := newNode(t)
	n.net("front", "10.208.0.0/20", false)
	n.service("web", on("front", "10.208.15.254"))
	n.replica("web", 1, "front=10.208.0.1")
	to := []netip.AddrPort{netip.MustParseAddrPort("10.208.0.1:80")}
	n.table.HostPorts = []HostPort{{Port: 8080, Protocol: "tcp", To: to}, {HostIP: netip.MustParseAddr("127.0.0.1"), Port: 1, Protocol: "udp", To: to}}
	n.apply()
	out, err := exec.Command("nft", "list", "ruleset").CombinedOutput()
	if err != nil {
		t.Fatalf("nft: %v\n%s", err, out)
	}
	for _, line := range []string{
		`iifname "hfv-*" fib saddr . iif oif 0 drop`,
		"ip saddr . ip daddr @peers ip daddr vmap @vip",
		"ct status dnat accept",
		"elements = { 10.208.15.254 : goto vip_1 }",
		"dnat to ip daddr . numgen random mod 1 map @vip_to",
		"elements = { 127.0.0.1 . udp . 1 : goto addrport_1 }",
	} {
		if !strings.Contains(string(out), line) {
			t.Errorf("no line %q", line)
		}
	}
	if t.Failed() {
		t.Logf("%s", out)
	}
}

// Another DNS server has port 53 of all the node's addresses.
func TestDNSBesideAnother(t *testing.T) {
	if !onNode(t) {
		return
	}
	must(t, netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}))
	p, err := net.ListenPacket("udp4", ":53")
	must(t, err)
	defer p.Close()
	n := newNode(t)
	n.net("back", "10.208.0.0/20", true)
	a := n.replica("a", 1, "back=10.208.0.1")
	n.service("a", on("back", "10.208.15.254"))
	n.apply()
	for _, proto := range []string{"udp", "tcp"} {
		reply := exchange(t, a, proto, "a.", 1)
		if len(reply.Answer) != 1 {
			t.Errorf("%s: %v", proto, reply)
		}
	}
}

// Default-deny firewalls, as set up by Docker, ufw and some cloud images.
func TestBesideAFirewall(t *testing.T) {
	for name, rules := range map[string]string{
		"policy": "iptables -P FORWARD DROP; iptables -P INPUT DROP; iptables -A INPUT -i lo -j ACCEPT",
		"reject": "iptables -A FORWARD -j REJECT; iptables -A INPUT -i lo -j ACCEPT; iptables -A INPUT -j REJECT",
	} {
		t.Run(name, func(t *testing.T) {
			if !onNode(t) {
				return
			}
			firewall := func(script string) {
				if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
					t.Fatalf("%s: %v\n%s", script, err, out)
				}
			}
			firewall(rules)
			n := newNode(t)
			n.net("front", "10.208.0.0/20", false)
			n.net("other", "10.208.16.0/20", false)
			a := n.replica("a", 1, "front=10.208.0.1")
			b := n.replica("b", 1, "front=10.208.0.2")
			c := n.replica("c", 1, "other=10.208.16.1")
			n.service("b", on("front", "10.208.15.254"))
			b.echo("b", 80)
			n.apply()
			open := func() {
				t.Helper()
				reaches(t, a, "10.208.0.2:80", "b", "10.208.0.1")
				refused(t, c, "10.208.0.2:80")
				if reply := exchange(t, a, "udp", "b.", 1); len(reply.Answer) != 1 {
					t.Errorf("names: %v", reply)
				}
			}
			open()
			firewall("iptables -F; " + rules) // it is restarted
			must(t, n.restore(damage{}))
			open()
			must(t, n.Close())
			n.open() // a restart of ours adds nothing
			out, err := exec.Command("iptables", "-S").Output()
			if err != nil || strings.Count(string(out), " -i hfv-+ ") != 2 || strings.Count(string(out), " -o hfv-+ ") != 1 {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}

// TestFirewalldIsConfigured uses a fake firewall-cmd that counts its calls. make run SUITE=machines uses
// the real one.
func TestFirewalldIsConfigured(t *testing.T) {
	if !onNode(t) {
		return
	}
	dir := t.TempDir()
	asked := filepath.Join(dir, "asked")
	must(t, os.WriteFile(filepath.Join(dir, "firewall-cmd"), []byte("#!/bin/sh\necho $* >>"+asked+"\n"), 0o755))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	told := func() string {
		text, _ := os.ReadFile(asked)
		return string(text)
	}
	files := func() (list []string) {
		for name := range firewalldFiles("hfv-") {
			if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
				list = append(list, name)
			}
		}
		return list
	}
	must(t, configureFirewalld(dir, "hfv-"))
	if left := files(); left != nil || told() != "" {
		t.Errorf("without firewalld there are %v, and it was told %q", left, told())
	}
	out, err := exec.Command("nft", "add table inet firewalld").CombinedOutput()
	if err != nil {
		t.Fatalf("nft: %v: %s", err, out)
	}
	must(t, os.Rename(filepath.Join(dir, "firewall-cmd"), filepath.Join(dir, "works")))
	must(t, os.WriteFile(filepath.Join(dir, "firewall-cmd"), []byte("#!/bin/sh\nexit 1\n"), 0o755))
	if err := configureFirewalld(dir, "hfv-"); err == nil || files() != nil {
		t.Errorf("a reload that fails: %v, and there are %v, so that nobody tries again", err, files())
	}
	must(t, os.Rename(filepath.Join(dir, "works"), filepath.Join(dir, "firewall-cmd")))
	for range 2 { // it starts, and is reloaded
		must(t, configureFirewalld(dir, "hfv-"))
	}
	if len(files()) != 2 || told() != "--reload\n" {
		t.Errorf("there are %v, and firewalld was told %q", files(), told())
	}
	for range 2 {
		must(t, leaveFirewalld(dir))
	}
	if left := files(); left != nil || told() != "--reload\n--state\n--reload\n" {
		t.Errorf("in the end there are %v, and firewalld was told %q", left, told())
	}
}

func TestAgentRestartChangesNothing(t *testing.T) {
	if !onNode(t) {
		return
	}
	n := newNode(t)
	n.net("front", "10.208.0.0/20", false)
	n.net("back", "10.208.16.0/20", true)
	n.service("web", on("front", "10.208.15.254"))
	client := n.replica("client", 1, "front=10.208.0.100", "back=10.208.16.1")
	web := n.replica("web", 1, "front=10.208.0.1")
	n.table.HostPorts = []HostPort{{Port: 8080, Protocol: "tcp", To: []netip.AddrPort{netip.MustParseAddrPort("10.208.0.1:80")}}}
	parked, orphan := newBox(t), newBox(t)
	must(t, n.Prepare(context.Background(), parked.id, parked.path()))
	must(t, n.Prepare(context.Background(), orphan.id, orphan.path()))
	web.echo("web", 80)
	n.apply()
	c, err := client.dial("tcp", "10.208.15.254:80")
	must(t, err)
	defer c.Close()
	if _, _, err := hello(c); err != nil {
		t.Fatal(err)
	}

	must(t, n.Close())
	echoes(t, c) // no agent
	reaches(t, client, "10.208.15.254:80", "web", "10.208.0.100")
	before := commits(t)
	n.open()
	found := n.rules
	if missing, err := n.Adopt(context.Background(), map[string]string{client.id: client.path(), web.id: web.path(), parked.id: parked.path(), "unknown": ""}); err != nil || !slices.Equal(missing, []string{"unknown"}) {
		t.Errorf("adopt: missing %v, %v", missing, err)
	}
	n.apply()
	if after := commits(t); after != before {
		del, add := diff(found.have, n.rules.have)
		t.Errorf("a restart with an equal table wrote rules: generation %d, then %d; found %v, intact %v, surplus %q, missing %q",
			before, after, found.exists, found.intact, del, add)
	}
	echoes(t, c)
	reaches(t, client, "10.208.15.254:80", "web", "10.208.0.100")

	// A sandbox that the previous agent prewarmed is still usable.
	must(t, n.Connect(context.Background(), Endpoint{Sandbox: parked.id, NetNS: parked.path(), Replica: "web2", Attachments: []Attachment{
		{Network: "front", Subnet: n.subnet("front"), Addr: netip.MustParseAddr("10.208.0.2")},
	}}))
	parked.echo("parked", 80)
	n.table.Endpoints = append(n.table.Endpoints, Peer{Replica: "web2", App: "app", Service: "web", Slot: 2, Local: true, Addrs: map[string]netip.Addr{"front": netip.MustParseAddr("10.208.0.2")}})
	n.apply()
	reaches(t, client, "10.208.0.2:80", "parked", "10.208.0.100")

	// One that the former agent connected can be released.
	must(t, n.Release(context.Background(), web.id))
	if routes, _ := netlink.RouteGet(net.IPv4(10, 208, 0, 1)); len(routes) > 0 {
		t.Errorf("still routed: %v", routes)
	}
}

func TestRangesListHostRoutes(t *testing.T) {
	if !onNode(t) {
		return
	}
	n := newNode(t)
	n.net("front", "10.208.0.0/20", false)
	n.replica("a", 1, "front=10.208.0.1")
	n.apply()
	n.outside()
	vpn := netlink.Route{Dst: ipNet(netip.MustParsePrefix("198.51.100.0/24")), Gw: net.IPv4(192, 0, 2, 2), Table: 52} // Tailscale's table
	must(t, netlink.RouteAdd(&vpn))
	got, err := n.Ranges()
	if err != nil || fmt.Sprint(got) != "[192.0.2.0/24 198.51.100.0/24]" {
		t.Errorf("got %v, %v", got, err)
	}
}

func commits(t *testing.T) uint32 {
	t.Helper()
	gen, err := generation()
	must(t, err)
	return gen
}

// Outside changes to our rules are repaired, even though the table did not change.
func TestRulesAreRepaired(t *testing.T) {
	for _, harm := range []string{
		"flush ruleset",
		"flush table ip holdfast",
		"delete element ip holdfast vip { 10.208.15.254 }",
		"flush set ip holdfast peers",
		"add element ip holdfast vip_to { 10.208.15.254 . 0x00000007 : 10.208.0.9 }",
		"flush ruleset; add table ip holdfast; add set ip holdfast peers { type ipv4_addr; }",
	} {
		t.Run(strings.ReplaceAll(strings.Fields(harm)[0]+" "+strings.Fields(harm)[1], " ", "-"), func(t *testing.T) {
			if !onNode(t) {
				return
			}
			n := newNode(t)
			n.net("front", "10.208.0.0/20", false)
			n.net("other", "10.208.16.0/20", false)
			n.service("web", on("front", "10.208.15.254"))
			client := n.replica("client", 1, "front=10.208.0.100")
			web := n.replica("web", 1, "front=10.208.0.1")
			web.echo("web", 80)
			n.replica("other", 1, "other=10.208.16.1").echo("other", 80)
			n.apply()
			if out, err := exec.Command("nft", harm).CombinedOutput(); err != nil {
				t.Fatalf("nft %s: %v\n%s", harm, err, out)
			}
			must(t, n.restore(damage{}))
			reaches(t, client, "10.208.15.254:80", "web", "10.208.0.100")
			refused(t, client, "10.208.16.1:80")
			want := desired(n.table)
			fresh := ruleset{table: "holdfast", prefix: "hfv-"}
			must(t, fresh.refresh())
			if del, add := diff(fresh.have, want); !fresh.intact || len(del)+len(add) > 0 {
				t.Errorf("kernel differs: intact %v, surplus %q, missing %q", fresh.intact, del, add)
			}
		})
	}
}

func TestRemove(t *testing.T) {
	if !onNode(t) {
		return
	}
	state := func() string {
		out, err := exec.Command("sh", "-c", "ip -o addr | grep -v ::; ip route; ip -o link; nft list ruleset; iptables -S").CombinedOutput()
		must(t, err)
		return string(out)
	}
	if out, err := exec.Command("iptables", "-P", "FORWARD", "DROP").CombinedOutput(); err != nil {
		t.Fatalf("iptables: %v\n%s", err, out)
	}
	must(t, netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}))
	before := state()
	n := newNode(t)
	n.net("front", "10.208.0.0/20", false)
	n.replica("web", 1, "front=10.208.0.1")
	n.apply()
	must(t, n.Remove())
	if err := n.restore(damage{all: true}); !errors.Is(err, errNoTable) {
		t.Errorf("a repair after the removal: %v", err)
	}
	must(t, n.Remove()) // nothing is there
	if after := state(); after != before {
		t.Errorf("before:\n%s\nafter:\n%s", before, after)
	}
}

// The C library's resolver works with a container's files, before and after a restart of the DNS
// server.
func TestRealResolver(t *testing.T) {
	if !onNode(t) {
		return
	}
	n := newNode(t)
	n.net("front", "10.208.0.0/20", false)
	n.service("web", on("front", "10.208.15.254"))
	client := n.replica("client", 1, "front=10.208.0.1")
	n.apply()
	conf, err := ResolvConfFile(holdfast.DNS{Search: []string{"lan"}, Options: []string{"timeout:1"}}, nil)
	must(t, err)
	hosts, err := HostsFile(DefaultHosts, "client-1", "", []netip.Addr{netip.MustParseAddr("10.208.0.1")}, []string{"other=192.0.2.7"})
	must(t, err)
	dir := t.TempDir()
	must(t, os.WriteFile(dir+"/resolv.conf", conf, 0o644))
	must(t, os.WriteFile(dir+"/hosts", hosts, 0o644))
	getent := func(args string) string {
		script := fmt.Sprintf("mount --bind %[1]s/resolv.conf /etc/resolv.conf && mount --bind %[1]s/hosts /etc/hosts && exec getent %[2]s", dir, args)
		out, _ := exec.Command("nsenter", fmt.Sprintf("--net=/proc/%d/fd/%d", os.Getpid(), int(client.ns)), "unshare", "--mount", "sh", "-c", script).CombinedOutput()
		return strings.Join(strings.Fields(string(out)), " ")
	}
	for args, want := range map[string]string{
		"ahostsv4 web":               "10.208.15.254 STREAM web 10.208.15.254 DGRAM 10.208.15.254 RAW",
		"ahosts web":                 "10.208.15.254 STREAM web 10.208.15.254 DGRAM 10.208.15.254 RAW",
		"hosts other":                "192.0.2.7 other",
		"hosts client-1":             "10.208.0.1 client-1",
		"hosts 10.208.15.254":        "10.208.15.254 web.app",
		"hosts host.docker.internal": "169.254.1.1 host.docker.internal",
	} {
		if got := getent(args); got != want {
			t.Errorf("getent %s: got %q, want %q", args, got, want)
		}
	}
	must(t, n.Close())
	answer := make(chan string)
	go func() { answer <- getent("ahostsv4 web.app") }()
	c, err := client.dial("udp", "169.254.1.1:53")
	must(t, err)
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(300 * time.Millisecond))
	_, _ = c.Write([]byte("0123456789ab"))
	if _, err := c.Read(make([]byte, 1)); !isTimeout(err) {
		t.Errorf("a question while nobody answers: %v, want silence", err)
	}
	n.open()
	n.apply()
	if got := <-answer; !strings.HasPrefix(got, "10.208.15.254 STREAM web.app") {
		t.Errorf("asked while nobody answered: got %q", got)
	}
}
