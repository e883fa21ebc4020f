package gateway

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

var (
	byToken = holdfast.SessionName{Token: holdfast.DatagramToken{At: 1, Bytes: 4}}
	byFlow  = holdfast.SessionName{Flow: true}
)

// datagramRig is a gateway whose service has sessions identified by datagrams.
func datagramRig(t *testing.T, mode holdfast.SessionMode, by holdfast.SessionName, change func(*Config)) (r *rig, book *ownership.Registry, published, target uint16) {
	t.Helper()
	published, target = testenv.Port(t), testenv.Port(t)
	if change == nil {
		change = func(*Config) {}
	}
	r, book = sessionsOf(t, change, portSpec("udp", published, target), holdfast.Sessions{Mode: mode, By: by, TTL: holdfast.Duration(time.Hour)})
	return r, book, published, target
}

// serveNamed replies to each datagram with the replica's name and the datagram.
func (r *rig) serveNamed(port uint16, name string) *replica {
	r.t.Helper()
	return r.serveDatagrams(port, func(data []byte, _ netip.AddrPort) []byte { return append([]byte(name+" "), data...) })
}

// dialDatagrams returns a UDP client.
func dialDatagrams(t *testing.T, port uint16) *net.UDPConn {
	t.Helper()
	c, err := net.DialUDP("udp", nil, &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(port)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(30 * time.Second))
	return c
}

// readReply returns the next reply's replica and payload.
func readReply(t *testing.T, c net.Conn) (who, what string) {
	t.Helper()
	buf := make([]byte, 64<<10)
	n, err := c.Read(buf)
	if err != nil {
		t.Fatal(err)
	}
	who, what, _ = strings.Cut(string(buf[:n]), " ")
	return who, what
}

// sendAndRead sends a datagram and returns the replica that replies.
func sendAndRead(t *testing.T, c net.Conn, datagram string) string {
	t.Helper()
	if _, err := c.Write([]byte(datagram)); err != nil {
		t.Fatal(err)
	}
	who, what := readReply(t, c)
	if what != datagram {
		t.Fatalf("heard %q of %q", what, datagram)
	}
	return who
}

// A session's datagrams go to one replica, whichever client sends them. They move when that replica
// is draining, unhealthy or gone.
func TestDatagramsOfASession(t *testing.T) {
	for _, mode := range []holdfast.SessionMode{holdfast.OwnedSessions, holdfast.StickySessions} {
		for name, by := range map[string]holdfast.SessionName{"token": byToken, "flow": byFlow} {
			t.Run(fmt.Sprint(mode, " ", name), func(t *testing.T) {
				r, book, published, target := datagramRig(t, mode, by, func(c *Config) { c.Loops = 2 })
				replicas := map[string]*replica{}
				for i := range 4 {
					name := fmt.Sprint("r", i)
					replicas[name] = r.serveNamed(target, name)
				}
				r.waitPort()
				var clients []*net.UDPConn
				for range map[bool]int{true: 8, false: 1}[by == byToken] {
					clients = append(clients, dialDatagrams(t, published))
				}
				// together sends from each client and returns the one replica that replied to all.
				together := func() string {
					t.Helper()
					first := sendAndRead(t, clients[0], "xroom hello")
					for range 3 {
						for _, c := range clients {
							if who := sendAndRead(t, c, "xroom hello"); who != first {
								t.Fatalf("%s and %s answer one session", first, who)
							}
						}
					}
					return first
				}
				first := together()
				if mode == holdfast.OwnedSessions {
					name := map[bool]string{true: "726f6f6d", false: clients[0].LocalAddr().String()}[by == byToken]
					if who, err := book.Lookup(t.Context(), name); err != nil || who.Owner != replicas[first].id {
						t.Errorf("%s is owned by %+v, %v", name, who, err)
					}
				}
				replicas[first].drain()
				r.routed(replicas[first].id, false)
				if mode == holdfast.StickySessions { // no other replica can take those over
					if who := together(); who != first {
						t.Errorf("%s answers while %s drains", who, first)
					}
					replicas[first].status(holdfast.Stopping, false)
					r.eventually("flows move", func() bool { return !r.gw.set.Replica(replicas[first].id).KeepsFlows() })
				}
				second := together()
				replicas[second].status(holdfast.Running, false)
				r.routed(replicas[second].id, false)
				third := together()
				if first == second || second == third || first == third {
					t.Errorf("answered by %s, %s and %s", first, second, third)
				}
				replicas[first].drained()
			})
		}
	}
}

// Datagrams of several sessions from one socket go to their respective owners, even if the kernel
// coalesces them.
func TestDatagramsOfSeveralSessions(t *testing.T) {
	r, _, published, target := datagramRig(t, holdfast.OwnedSessions, byToken, func(c *Config) { c.Loops = 1 })
	for i := range 3 {
		r.serveNamed(target, fmt.Sprint("r", i))
	}
	r.waitPort()
	c := dialDatagrams(t, published)
	owner := map[string]string{}
	for i := range 6 {
		room := fmt.Sprintf("x%04d", i)
		owner[room] = sendAndRead(t, c, room+"-")
	}
	raw, err := c.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	if ctl := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_SEGMENT, 6) }); ctl != nil || err != nil {
		t.Fatal(ctl, err)
	}
	all := bytes.Buffer{}
	for range 4 {
		for room := range owner {
			all.WriteString(room + "+")
		}
	}
	all.WriteString("ab") // no session: any replica replies
	if _, err := c.Write(all.Bytes()); err != nil {
		t.Fatal(err)
	}
	for range 4*len(owner) + 1 {
		who, what := readReply(t, c)
		if what == "ab" {
			continue
		}
		room := strings.TrimSuffix(what, "+")
		if owner[room] != who {
			t.Errorf("%q, which is %s's, went to %s", room, owner[room], who)
		}
	}
	if distinct := countOf(owner); distinct != 3 {
		t.Errorf("six sessions are with %d of three replicas", distinct)
	}
}

func countOf(owners map[string]string) int {
	seen := map[string]bool{}
	for _, who := range owners {
		seen[who] = true
	}
	return len(seen)
}

// Datagrams that arrive during the owner lookup are buffered, up to a limit, and sent in order.
func TestDatagramsWaitForTheOwner(t *testing.T) {
	r, _, published, target := datagramRig(t, holdfast.OwnedSessions, byToken, nil)
	r.waitPort()
	c := dialDatagrams(t, published)
	for i := range 5 {
		if _, err := fmt.Fprintf(c, "xroom%d", i); err != nil {
			t.Fatal(err)
		}
	}
	r.eventually("held", func() bool { return r.gw.set.View().Backends[0].Waiting() > 0 })
	r.serveNamed(target, "r0")
	for i := range 5 {
		if _, what := readReply(t, c); what != fmt.Sprint("xroom", i) {
			t.Errorf("%q is the %dth", what, i)
		}
	}
}

// A previous owner's datagrams are dropped once the session has a new owner.
func TestPreviousOwnerDatagramsAreDropped(t *testing.T) {
	r, book, published, target := datagramRig(t, holdfast.OwnedSessions, byToken, nil)
	replicas := map[string]*replica{}
	var mu sync.Mutex
	at := map[string]netip.AddrPort{} // the client address that each replica sees
	conns := map[string]*net.UDPConn{}
	for i := range 2 {
		name, ip := fmt.Sprint("r", i), nextIP()
		conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: ip.AsSlice(), Port: int(target)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		conns[name] = conn
		go func() {
			buf := make([]byte, 1000)
			for {
				n, from, err := conn.ReadFromUDPAddrPort(buf)
				if err != nil {
					return
				}
				mu.Lock()
				at[name] = from
				mu.Unlock()
				conn.WriteToUDPAddrPort(append([]byte(name+" "), buf[:n]...), from)
			}
		}()
		replicas[name] = r.add(1, ip, func() { conn.Close() })
	}
	r.waitPort()
	c := dialDatagrams(t, published)
	first := sendAndRead(t, c, "xroom1")
	second := map[string]string{"r0": "r1", "r1": "r0"}[first]
	was, err := book.Lookup(t.Context(), "726f6f6d")
	if err != nil {
		t.Fatal(err)
	}
	now, err := book.Claim(t.Context(), "726f6f6d", replicas[second].id, was.Epoch)
	if err != nil || now.Owner != replicas[second].id {
		t.Fatalf("%+v, %v", now, err)
	}
	r.eventually("the former owner is cut off", func() bool { n, _ := r.gw.InFlight(replicas[first].id); return n == 0 })
	mu.Lock()
	former := at[first]
	mu.Unlock()
	if _, err := conns[first].WriteToUDPAddrPort([]byte("stale word"), former); err != nil {
		t.Fatal(err)
	}
	if who := sendAndRead(t, c, "xroom2"); who != second {
		t.Errorf("%s answers for %s", who, second)
	}
}

// A service that enables the PROXY protocol gets a header with each datagram.
func TestDatagramProxyHeader(t *testing.T) {
	published, target := testenv.Port(t), testenv.Port(t)
	spec := portSpec("udp", published, target)
	spec.ProxyProtocol = "v2"
	r, _ := sessionsOf(t, func(*Config) {}, spec, holdfast.Sessions{Mode: holdfast.OwnedSessions, By: byFlow, TTL: holdfast.Duration(time.Hour)})
	r.serveDatagrams(target, func(data []byte, _ netip.AddrPort) []byte {
		const head = "\r\n\r\n\x00\r\nQUIT\n\x21\x12\x00\x0c" // version 2, datagrams over IPv4
		h, ok := bytes.CutPrefix(data, []byte(head))
		if !ok {
			return data
		}
		at := func(ip, port int) netip.AddrPort {
			return netip.AddrPortFrom(netip.AddrFrom4([4]byte(h[ip:])), binary.BigEndian.Uint16(h[port:]))
		}
		return fmt.Appendf(nil, "%s>%s %s", at(0, 8), at(4, 10), h[12:])
	})
	r.waitPort()
	c := dialDatagrams(t, published)
	want := fmt.Sprintf("%s>127.0.0.1:%d", c.LocalAddr(), published)
	for _, text := range []string{"xroom1", "", "xroom2"} {
		if _, err := c.Write([]byte(text)); err != nil {
			t.Fatal(err)
		}
		if from, what := readReply(t, c); from != want || what != text {
			t.Errorf("heard %q from %q, want %q from %q", what, from, text, want)
		}
	}
}

// The successor inherits the flows and looks up their sessions' owners.
func TestUpgradeKeepsDatagramSessions(t *testing.T) {
	var storeAt string
	same := func(c *Config) { c.Loops, c.SessionStore = 1, storeAt }
	r, book, published, target := datagramRig(t, holdfast.OwnedSessions, byToken, same)
	storeAt = r.gw.cfg.SessionStore
	replicas := map[string]*replica{}
	for _, name := range []string{"r0", "r1"} {
		replicas[name] = r.serveNamed(target, name)
	}
	r.waitPort()
	c := dialDatagrams(t, published)
	first := sendAndRead(t, c, "xroom1")
	second := map[string]string{"r0": "r1", "r1": "r0"}[first]
	_, wait := r.replace(same)
	wait()
	if who := sendAndRead(t, c, "xroom2"); who != first {
		t.Errorf("answered by %s, then by %s", first, who)
	}
	r.eventually("the session's use is known", func() bool { n, _ := r.gw.InFlight(replicas[first].id); return n == 1 })
	was, err := book.Lookup(t.Context(), "726f6f6d")
	if err == nil {
		_, err = book.Claim(t.Context(), "726f6f6d", replicas[second].id, was.Epoch)
	}
	if err != nil {
		t.Fatal(err)
	}
	r.eventually("the former owner is cut off", func() bool { n, _ := r.gw.InFlight(replicas[first].id); return n == 0 })
	if who := sendAndRead(t, c, "xroom3"); who != second {
		t.Errorf("%s answers for %s", who, second)
	}
}
