package network

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/holdfast/holdfast/internal/network/ipam"
	"github.com/holdfast/holdfast/internal/network/wireguard"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// cluster is several nodes, each in a namespace, on segments that this process's own namespace joins as a router:
// segment N is 192.168.N.0/24, with the router at its end.
type cluster struct {
	t     testing.TB
	nodes []*member
	table Table // the shared part; Local and Others are set per node
}

// member is one node of a cluster.
type member struct {
	*node
	box    *box
	self   Node
	tunnel *os.Process // WireGuard's, where the kernel has none
}

func newCluster(t testing.TB) *cluster {
	must(t, setSysctl("net/ipv4/ip_forward", "1"))
	c := &cluster{t: t}
	c.table.Networks = []Net{
		{Name: "back", Subnet: netip.MustParsePrefix("10.208.0.0/20"), Internal: true},
		{Name: "other", Subnet: netip.MustParsePrefix("10.208.16.0/20")},
	}
	return c
}

func (c *cluster) segment(number int) (bridge netlink.Link) {
	name := fmt.Sprintf("seg%d", number)
	err := netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: name, Flags: net.FlagUp}})
	if !errors.Is(err, os.ErrExist) {
		must(c.t, err)
	}
	bridge, err = netlink.LinkByName(name)
	must(c.t, err)
	must(c.t, netlink.AddrReplace(bridge, mustAddr(fmt.Sprintf("192.168.%d.254/24", number))))
	return bridge
}

// join creates a node on a segment, with the given mode.
func (c *cluster) join(segment int, mode string) *member {
	c.t.Helper()
	number := len(c.nodes) + 1
	bridge := c.segment(segment)
	address := netip.MustParseAddr(fmt.Sprintf("192.168.%d.%d", segment, number))
	m := &member{box: newBox(c.t), self: Node{ID: fmt.Sprintf("node%d", number), Address: address}}
	uplink := "up" + m.box.id[:8]
	must(c.t, netlink.LinkAdd(&netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{Name: uplink, Flags: net.FlagUp, MasterIndex: bridge.Attrs().Index},
		PeerName:  "eth0", PeerNamespace: netlink.NsFd(m.box.ns),
	}))
	var err error
	m.in(c.t, func() {
		h, err := netlink.NewHandle()
		must(c.t, err)
		defer h.Close()
		link, err := h.LinkByName("eth0")
		must(c.t, err)
		must(c.t, h.LinkSetUp(link))
		must(c.t, h.AddrAdd(link, mustAddr(address.String()+"/24")))
		must(c.t, h.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Gw: net.IPv4(192, 168, byte(segment), 254)}))
		m.self.Link = LinkOf(address)
		m.node = newNode(c.t)
		m.cfg.KeyFile, m.cfg.Tunnel = filepath.Join(c.t.TempDir(), "key"), "hfwg"+m.box.id[:8]
		m.cfg.StartTunnel = m.startTunnel
		m.self.Link.Key, err = PublicKey(m.cfg.KeyFile)
		must(c.t, err)
	})
	if m.self.Link.Segment.Bits() != 24 || m.self.Link.MTU != 1500 {
		c.t.Fatalf("link is %+v", m.self.Link)
	}
	m.self.Link.Mode = mode
	m.self.Link.Addr, err = ipam.AllocateNode(m.self.ID, func(netip.Addr) bool { return false })
	must(c.t, err)
	c.nodes = append(c.nodes, m)
	return m
}

const tunnelEnv = "HOLDFAST_TEST_TUNNEL"

func TestMain(m *testing.M) {
	if link := os.Getenv(tunnelEnv); link != "" {
		err := wireguard.Serve(context.Background(), link, 1420, slog.Default())
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// startTunnel runs WireGuard's process in the node's namespace, which is the calling thread's.
func (m *member) startTunnel(link string, _ int) error {
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), tunnelEnv+"="+link)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return err
	}
	m.t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	m.tunnel = cmd.Process
	return nil
}

// in runs f in the node's namespace.
func (m *member) in(t testing.TB, f func()) {
	t.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	old, err := netns.Get()
	must(t, err)
	defer old.Close()
	must(t, netns.Set(m.box.ns))
	defer func() { must(t, netns.Set(old)) }()
	f()
}

// run makes a ready replica on node m.
func (c *cluster) run(m *member, service string, slot int, on ...string) (b *box) {
	c.t.Helper()
	m.in(c.t, func() {
		m.table = Table{Networks: c.table.Networks}
		b = m.replica(service, slot, on...)
	})
	peer := m.table.Endpoints[0]
	peer.Node, peer.Local = m.self.ID, false
	c.table.Endpoints = append(c.table.Endpoints, peer)
	return b
}

// apply applies the cluster's state on the given nodes, or on all.
func (c *cluster) apply(to ...*member) {
	c.t.Helper()
	if len(to) == 0 {
		to = c.nodes
	}
	for _, m := range to {
		m.in(c.t, func() { must(c.t, m.Apply(context.Background(), c.tableOf(m))) })
	}
}

func (c *cluster) tableOf(m *member) Table {
	t := c.table
	t.This, t.Others, t.Endpoints = m.self, nil, nil
	for _, o := range c.nodes {
		if o != m {
			t.Others = append(t.Others, o.self)
		}
	}
	for _, p := range c.table.Endpoints {
		if p.Local = p.Node == m.self.ID; p.Local {
			p.Node = ""
		}
		t.Endpoints = append(t.Endpoints, p)
	}
	return t
}

func (c *cluster) service(name string, on ...ServiceNet) {
	c.table.Services = append(c.table.Services, Service{App: "app", Name: name, Networks: on})
}

// Each path of two nodes, and the one that "auto" takes on one segment and on two.
var paths = []struct {
	name     string
	mode     string
	segments [2]int
	want     Path
}{
	{"auto on one segment", "", [2]int{1, 1}, Routes},
	{"auto on two segments", "", [2]int{1, 2}, VXLAN},
	{"vxlan on one segment", "vxlan", [2]int{1, 1}, VXLAN},
	{"wireguard on two segments", "wireguard", [2]int{1, 2}, WireGuard},
}

func eachPath(t *testing.T, f func(t *testing.T, c *cluster, a, b *member)) {
	if os.Getenv(labEnv) == "" { // a path is a test of its own: each needs its own lab
		for _, p := range paths {
			t.Run(strings.ReplaceAll(p.name, " ", "_"), func(t *testing.T) { onNode(t) })
		}
		return
	}
	for _, p := range paths {
		t.Run(strings.ReplaceAll(p.name, " ", "_"), func(t *testing.T) {
			c := newCluster(t)
			a, b := c.join(p.segments[0], p.mode), c.join(p.segments[1], p.mode)
			if got := PathBetween(a.self.Link, b.self.Link); got != p.want {
				t.Fatalf("path is %s, want %s", got, p.want)
			}
			f(t, c, a, b)
		})
	}
}

// answers waits until the server at addr responds as want and reports client as the source.
func answers(t *testing.T, from *box, proto, addr, want, client string) {
	t.Helper()
	var server, saw string
	var err error
	for end := time.Now().Add(30 * time.Second); time.Now().Before(end); {
		if server, saw, err = from.ask(proto, addr); err == nil {
			break
		}
	}
	if err != nil || server != want || saw != client {
		t.Errorf("%s %s: answered by %q, which saw %q, err %v; want %q and %q", proto, addr, server, saw, err, want, client)
	}
}

func TestReplicasReachEachOtherOverNodes(t *testing.T) {
	eachPath(t, func(t *testing.T, c *cluster, a, b *member) {
		client := c.run(a, "client", 1, "back=10.208.0.1")
		server := c.run(b, "web", 1, "back=10.208.0.2")
		stranger := c.run(b, "stranger", 1, "other=10.208.16.1")
		server.echo("web", 80)
		stranger.echo("stranger", 80)
		c.service("web", on("back", "10.208.15.254"))
		c.apply()
		for _, proto := range []string{"tcp", "udp"} {
			answers(t, client, proto, "10.208.0.2:80", "web", "10.208.0.1")
			answers(t, client, proto, "10.208.15.254:80", "web", "10.208.0.1")
			if who, _, err := client.ask(proto, "10.208.16.1:80"); err == nil {
				t.Errorf("%s: %s of another network answered", proto, who)
			}
		}
		if err := big(client, "10.208.0.2:80"); err != nil {
			t.Errorf("full packets: %v", err)
		}
		a.in(t, func() {
			who, saw, err := askFromNode("tcp", "10.208.0.2:80")
			if err != nil || who != "web" || saw != a.self.Link.Addr.String() {
				t.Errorf("from the other node itself: %q saw %q, err %v; want %s", who, saw, err, a.self.Link.Addr)
			}
		})
	})
}

// big sends more than fits in one packet and expects it echoed.
func big(from *box, addr string) error {
	c, err := from.dial("tcp", addr)
	if err != nil {
		return err
	}
	defer c.Close()
	if _, _, err := hello(c); err != nil {
		return err
	}
	if err := c.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
		return err
	}
	sent := []byte(strings.Repeat("holdfast", 64<<10))
	go func() { _, _ = c.Write(sent) }()
	back := make([]byte, 64<<10)
	for got := 0; got < len(sent); {
		n, err := c.Read(back)
		if err != nil {
			return fmt.Errorf("after %d of %d bytes: %w", got, len(sent), err)
		}
		got += n
	}
	return nil
}

// Node b, with its own rules removed, spoofs the addresses of other nodes' replicas. None of those
// packets may arrive.
func TestForgedSourcesFromAnotherNode(t *testing.T) {
	eachPath(t, func(t *testing.T, c *cluster, a, b *member) {
		third := c.join(1, "")
		victim := c.run(a, "victim", 1, "back=10.208.0.1")
		c.run(b, "real", 1, "back=10.208.0.2")
		c.run(third, "third", 1, "back=10.208.0.3")
		c.apply()
		var heard net.PacketConn
		must(t, victim.do(func() (err error) { heard, err = net.ListenPacket("udp4", ":80"); return err }))
		defer heard.Close()
		b.in(t, func() {
			must(t, removeTable("holdfast"))
			lo := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo", Index: 1}}
			for _, source := range []string{"10.208.0.77", "10.208.0.3", third.self.Link.Addr.String(), b.self.Link.Addr.String()} {
				addr := netip.MustParseAddr(source)
				must(t, netlink.AddrReplace(lo, &netlink.Addr{IPNet: hostNet(addr)}))
				conn, err := net.DialUDP("udp4", &net.UDPAddr{IP: addr.AsSlice()}, &net.UDPAddr{IP: net.IPv4(10, 208, 0, 1), Port: 80})
				must(t, err)
				_, err = conn.Write([]byte("hello"))
				must(t, errors.Join(err, conn.Close()))
			}
		})
		must(t, heard.SetReadDeadline(time.Now().Add(30*time.Second)))
		_, from, err := heard.ReadFrom(make([]byte, 64)) // the last packet, sent with the node's own address
		if err != nil || from.(*net.UDPAddr).IP.String() != b.self.Link.Addr.String() {
			t.Errorf("heard %v, err %v; want %s alone", from, err, b.self.Link.Addr)
		}
	})
}

// If the WireGuard process dies, it is replaced and connections continue.
func TestTunnelComesBack(t *testing.T) {
	if !onNode(t) {
		return
	}
	c := newCluster(t)
	a, b := c.join(1, "wireguard"), c.join(2, "wireguard")
	client := c.run(a, "client", 1, "back=10.208.0.1")
	c.run(b, "web", 1, "back=10.208.0.2").echo("web", 80)
	c.apply()
	conn, err := client.dial("tcp", "10.208.0.2:80")
	must(t, err)
	defer conn.Close()
	if _, _, err := hello(conn); err != nil {
		t.Fatal(err)
	}
	if a.tunnel == nil {
		t.Skip("this kernel has WireGuard")
	}
	old := a.tunnel.Pid
	must(t, pidfd.Kill(t.Context(), old)) // it waits: a dying process resets connections, and only the loop would retry
	a.in(t, func() {                      // as the resync loop does, which here would run in another namespace
		for end := time.Now().Add(30 * time.Second); a.tunnel.Pid == old && time.Now().Before(end); {
			must(t, a.restore(a.watcher.take()))
		}
	})
	if a.tunnel.Pid == old {
		t.Error("no other process was started")
	}
	must(t, conn.SetDeadline(time.Now().Add(60*time.Second)))
	_, err = conn.Write([]byte("still there?"))
	must(t, err)
	if _, err := conn.Read(make([]byte, 64)); err != nil {
		t.Errorf("the connection did not go on: %v", err)
	}
}

// An active UDP flow leaves a replica as soon as it is removed, on any node.
func TestUDPFlowsMoveToAnotherNode(t *testing.T) {
	if !onNode(t) {
		return
	}
	c := newCluster(t)
	a, b, d := c.join(1, ""), c.join(1, ""), c.join(2, "")
	client := c.run(a, "client", 1, "back=10.208.0.1")
	c.run(b, "web", 1, "back=10.208.0.2").echo("first", 80)
	c.run(d, "web", 2, "back=10.208.0.3").echo("second", 80)
	c.service("web", on("back", "10.208.15.254"))
	c.table.Endpoints[2].Ready = false
	c.apply()
	conn, err := client.dial("udp", "10.208.15.254:80")
	must(t, err)
	defer conn.Close()
	if who, _, err := hello(conn); who != "first" {
		t.Fatalf("%q answered, err %v", who, err)
	}
	c.table.Endpoints[1].Leaving, c.table.Endpoints[2].Ready = true, true
	c.apply()
	if who, _, err := hello(conn); who != "second" {
		t.Errorf("after the move %q answered, err %v", who, err)
	}
}

func TestNamesResolveToTheNearestFirst(t *testing.T) {
	peer := func(id, addr string, d Distance) Peer {
		return Peer{Replica: id, App: "app", Service: "web", Ready: true, Distance: d, Addrs: map[string]netip.Addr{"back": netip.MustParseAddr(addr)}}
	}
	table := Table{
		Networks: []Net{{Name: "back", Subnet: netip.MustParsePrefix("10.0.0.0/24")}},
		Services: []Service{{App: "app", Name: "web", Networks: []ServiceNet{{Network: "back"}}}},
	}
	table.Endpoints = []Peer{
		peer("far", "10.0.0.1", Elsewhere), peer("here", "10.0.0.2", SameNode), peer("silent", "10.0.0.3", Suspect), peer("twin", "10.0.0.4", SameNode),
	}
	for _, r := range Zone(table).Records {
		if r.Name == "web" && (fmt.Sprint(r.Addrs) != "[10.0.0.2 10.0.0.4 10.0.0.1]" || r.Near != 2) {
			t.Errorf("web is %v, the first %d of them near", r.Addrs, r.Near)
		}
	}
	table.Endpoints = table.Endpoints[2:3]
	if got := Zone(table).Records; len(got) == 0 || len(got[len(got)-1].Addrs) != 1 {
		t.Errorf("where there is no other, the silent one is it: %v", got)
	}
}

func TestTableOfNodesIsChecked(t *testing.T) {
	good := Node{ID: "a", Address: netip.MustParseAddr("192.0.2.1"), Link: holdfast.Link{Addr: ipam.Nodes.Addr().Next()}}
	other := Node{ID: "b", Address: netip.MustParseAddr("192.0.2.2"), Link: holdfast.Link{Addr: good.Link.Addr.Next()}}
	outside, six, twin := other, other, other
	outside.Link.Addr = netip.MustParseAddr("10.0.0.1")
	six.Address = netip.MustParseAddr("2001:db8::1")
	twin.Link.Addr = good.Link.Addr
	for _, c := range []struct {
		name   string
		others []Node
		want   string
	}{
		{"good", []Node{other}, ""},
		{"outside the pool", []Node{outside}, "node b: its address 10.0.0.1 is outside 10.223.192.0/18"},
		{"IPv6", []Node{six}, "node b: address 2001:db8::1: nodes are joined over IPv4 only"},
		{"twice", []Node{twin}, "node b: another node already has address 10.223.192.1"},
	} {
		got := ""
		if err := (Table{This: good, Others: c.others}).Validate(); err != nil {
			got = err.Error()
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestPathBetweenIsSymmetric(t *testing.T) {
	one, two := netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("198.51.100.0/24")
	for _, c := range []struct {
		a, b holdfast.Link
		want Path
	}{
		{holdfast.Link{Segment: one}, holdfast.Link{Segment: one}, Routes},
		{holdfast.Link{Segment: one}, holdfast.Link{Segment: two}, VXLAN},
		{holdfast.Link{}, holdfast.Link{}, VXLAN},
		{holdfast.Link{Segment: one, Mode: "auto"}, holdfast.Link{Segment: one, Mode: "vxlan"}, VXLAN},
		{holdfast.Link{Segment: one, Mode: "routes"}, holdfast.Link{Segment: two}, Routes},
		{holdfast.Link{Segment: one, Mode: "wireguard"}, holdfast.Link{Segment: one, Mode: "vxlan"}, WireGuard},
	} {
		if x, y := PathBetween(c.a, c.b), PathBetween(c.b, c.a); x != c.want || y != c.want {
			t.Errorf("%+v and %+v: %s and %s, want %s", c.a, c.b, x, y, c.want)
		}
	}
}
