package gateway

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/coder/websocket"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/eventloop"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

func portSpec(protocol string, published, target uint16) holdfast.Spec {
	return holdfast.Spec{Ports: []holdfast.Port{{
		Protocol: protocol, Published: published, Target: target, Mode: "ingress", HostIP: "127.0.0.1",
	}}}
}

// waitPort waits until the gateway has opened its only published port.
func (r *rig) waitPort() {
	r.t.Helper()
	r.eventually("port open", func() bool { p := r.gw.Ports(); return len(p) == 1 && p[0].Error == "" })
}

func TestTCPIsRelayedBothWaysWithHalfClose(t *testing.T) {
	r, published, target := newRig(t, nil), testenv.Port(t), testenv.Port(t)
	r.deploy(1, portSpec("tcp", published, target))
	rep := r.serveRaw(1, target, func(c net.Conn) {
		defer c.Close()
		data, _ := io.ReadAll(c) // until the client's half-close
		sum := sha256.Sum256(data)
		c.Write(sum[:])
		c.Write(data)
	})
	r.waitPort()
	c, err := net.DialTCP("tcp", nil, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(published)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	data := bytes.Repeat([]byte("0123456789abcdef"), 1<<16)
	if _, err := c.Write(data); err != nil {
		t.Fatal(err)
	}
	c.CloseWrite()
	got, err := io.ReadAll(c)
	sum := sha256.Sum256(data)
	if err != nil || !bytes.Equal(got, append(sum[:], data...)) {
		t.Errorf("got %d bytes, %v", len(got), err)
	}
	r.eventually("nothing in flight", func() bool { n, _ := r.gw.InFlight(rep.id); return n == 0 })
}

func TestTCPConnectionIsHeldAndRetried(t *testing.T) {
	r, published, target := newRig(t, nil), testenv.Port(t), testenv.Port(t)
	r.deploy(1, portSpec("tcp", published, target))
	r.waitPort()
	c, err := net.Dial("tcp", netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), published).String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	io.WriteString(c, "hello\n")
	backend := r.gw.set.View().Backends[0]
	r.eventually("held", func() bool { return backend.Waiting() == 1 })
	r.add(1, nextIP(), nil) // refuses: the connection goes to the next
	rep := r.serveRaw(1, target, func(c net.Conn) { io.Copy(c, c) })
	buf := make([]byte, 6)
	if _, err := io.ReadFull(c, buf); err != nil || string(buf) != "hello\n" {
		t.Fatalf("got %q, %v", buf, err)
	}
	rep.drain()
	r.eventually("in flight recorded", func() bool { return rep.record() == 1 })
	io.WriteString(c, "again\n")
	if _, err := io.ReadFull(c, buf); err != nil || string(buf) != "again\n" {
		t.Fatalf("while draining: got %q, %v", buf, err)
	}
	rep.status(holdfast.Stopped, false)
	if _, err := c.Read(buf); err == nil {
		t.Error("the connection to a stopped replica goes on")
	}
	r.eventually("nothing in flight", func() bool { return rep.record() == 0 })
}

func TestTakenPortIsReportedAndOpenedLater(t *testing.T) {
	r, published, target := newRig(t, nil), testenv.Port(t), testenv.Port(t)
	l, err := net.Listen("tcp", netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), published).String())
	if err != nil {
		t.Fatal(err)
	}
	r.deploy(1, portSpec("tcp", published, target))
	r.eventually("reported", func() bool {
		p := r.gw.Ports()
		return len(p) == 1 && strings.Contains(p[0].Error, "taken by another program")
	})
	l.Close()
	r.waitPort()
	r.deploy(2, holdfast.Spec{})
	r.eventually("closed", func() bool {
		c, err := net.Dial("tcp", l.Addr().String())
		if err == nil {
			c.Close()
		}
		return err != nil
	})
}

func TestPublishedHTTPPortBalancesRequests(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, published, target := newRig(t, engine), testenv.Port(t), testenv.Port(t)
		spec := portSpec("tcp", published, target)
		spec.Ports[0].AppProtocol = "http"
		r.deploy(1, spec)
		old := r.serve(1, target, http.HandlerFunc(echoNonce))
		r.waitPort()
		r.addr = netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), published).String()
		c := r.client()
		if err := r.one(c, "1", false); err != nil {
			t.Fatal(err)
		}
		r.serve(1, target, http.HandlerFunc(echoNonce))
		old.retire()
		if err := r.one(c, "2", true); err != nil { // the client's connection stays
			t.Error(err)
		}
	})
}

// Datagrams sent while there is no replica request a scale-up and are then delivered in order.
func TestDatagramsWaitForAReplica(t *testing.T) {
	r, published, target := newRig(t, nil), testenv.Port(t), testenv.Port(t)
	r.deploy(1, portSpec("udp", published, target))
	r.waitPort()
	c := dialDatagrams(t, published)
	for i := range 5 {
		if _, err := fmt.Fprint(c, i); err != nil {
			t.Fatal(err)
		}
	}
	r.eventually("held", func() bool { return r.gw.set.View().Backends[0].Waiting() == 1 })
	r.serveNamed(target, "r0")
	for i := range 5 {
		if _, what := readReply(t, c); what != fmt.Sprint(i) {
			t.Errorf("%q is the %dth", what, i)
		}
	}
}

func TestUDPFlowsFollowTheReplicas(t *testing.T) {
	r := newRig(t, func(c *Config) {
		c.UDP = eventloop.Flows{Idle: 200 * time.Millisecond, Linger: 50 * time.Millisecond}
	})
	published, target := testenv.Port(t), testenv.Port(t)
	r.deploy(1, portSpec("udp", published, target))
	first := r.serveUDP(target, "first")
	r.waitPort()
	c, err := net.Dial("udp", netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), published).String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	r.eventually("three datagrams are one flow in flight", func() bool { // unless the process paused until the flow timed out
		for range 3 {
			if got := ask(t, c); got != "first" {
				t.Fatalf("got %q", got)
			}
		}
		n, _ := r.gw.InFlight(first.id)
		return n == 1
	})
	second := r.serveUDP(target, "second")
	first.drain()
	r.routed(first.id, false)
	first.status(holdfast.Stopping, false)
	r.eventually("the flow moves before the stop signal", func() bool { return ask(t, c) == "second" })
	first.drained()
	r.eventually("the idle flow expires", func() bool { n, _ := r.gw.InFlight(second.id); return n == 0 })
	if got := ask(t, c); got != "second" {
		t.Errorf("after expiry: got %q", got)
	}
}

// A draining replica keeps its UDP clients, also through an upgrade of the gateway, until they fall silent.
func TestUDPClientsStayOnADrainingReplica(t *testing.T) {
	quiet := time.Minute
	limits := func(c *Config) { c.UDP = eventloop.Flows{Settle: 500 * time.Millisecond, Quiet: quiet} }
	r, published, target := newRig(t, limits), testenv.Port(t), testenv.Port(t)
	r.deploy(1, portSpec("udp", published, target))
	old := r.serveUDP(target, "old")
	r.waitPort()
	player, query := dialDatagrams(t, published), dialDatagrams(t, published)
	ask(t, query)
	r.eventually("the player counts, and the query does not", func() bool { ask(t, player); return r.store.Snapshot().Clients(old.id) == 1 })

	r.serveUDP(target, "new")
	old.drain()
	r.routed(old.id, false)
	if stays, arrives := ask(t, player), ask(t, dialDatagrams(t, published)); stays != "old" || arrives != "new" {
		t.Fatalf("the player reaches %s, and a new one %s", stays, arrives)
	}
	r.eventually("the drain waits only for the player", func() bool { return old.record() == 1 })
	_, wait := r.replace(limits)
	wait()
	if got := ask(t, player); got != "old" {
		t.Fatalf("after an upgrade the player reaches %s", got)
	}

	quiet = 100 * time.Millisecond
	_, wait = r.replace(limits)
	wait()
	old.drained()
	r.eventually("no clients", func() bool { return r.store.Snapshot().Clients(old.id) == 0 })
}

func TestTCPClientsAreCounted(t *testing.T) {
	r, published, target := newRig(t, nil), testenv.Port(t), testenv.Port(t)
	r.deploy(1, portSpec("tcp", published, target))
	rep := r.serveRaw(1, target, func(c net.Conn) { io.Copy(c, c); c.Close() })
	r.waitPort()
	c, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", published))
	if err != nil {
		t.Fatal(err)
	}
	r.eventually("one client", func() bool { return r.store.Snapshot().Clients(rep.id) == 1 })
	c.Close()
	r.eventually("no record", func() bool { return r.store.Snapshot().Occupancies.Len() == 0 })
}

func ask(t *testing.T, c net.Conn) string {
	t.Helper()
	buf := make([]byte, 100)
	_ = c.SetDeadline(time.Now().Add(10 * time.Second))
	if _, err := c.Write([]byte("who")); err != nil {
		t.Fatal(err)
	}
	n, err := c.Read(buf)
	if err != nil {
		t.Fatal(err)
	}
	return string(buf[:n])
}

// serveUDP adds a replica on a new address that replies to each datagram on port with name.
func (r *rig) serveUDP(port uint16, name string) *replica {
	r.t.Helper()
	return r.serveDatagrams(port, func([]byte, netip.AddrPort) []byte { return []byte(name) })
}

// serveDatagrams is like serveUDP with replies computed by answer. A nil reply is not sent.
func (r *rig) serveDatagrams(port uint16, answer func([]byte, netip.AddrPort) []byte) *replica {
	r.t.Helper()
	ip := nextIP()
	return r.add(1, ip, answerDatagrams(r.t, netip.AddrPortFrom(ip, port), answer))
}

func answerDatagrams(t testing.TB, at netip.AddrPort, answer func([]byte, netip.AddrPort) []byte) (stop func()) {
	t.Helper()
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.SetReadBuffer(4 << 20) // bursts of many clients
	go func() {
		buf := make([]byte, 64<<10)
		for {
			n, from, err := conn.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			if data := answer(buf[:n], from); data != nil {
				conn.WriteToUDPAddrPort(data, from)
			}
		}
	}()
	stop = func() { conn.Close() }
	t.Cleanup(stop)
	return stop
}

// Many clients send bursts of all sizes. Every datagram must come back intact, to its sender, from
// the address that it was sent to.
func TestUDPBatches(t *testing.T) {
	for _, host := range []string{"127.0.0.1", "0.0.0.0", "::1", "::"} {
		t.Run(host, func(t *testing.T) {
			r, published, target := newRig(t, func(c *Config) { c.Loops = 2 }), testenv.Port(t), testenv.Port(t)
			spec := portSpec("udp", published, target)
			spec.Ports[0].HostIP = host
			r.deploy(1, spec)
			r.serveDatagrams(target, func(data []byte, _ netip.AddrPort) []byte { return data })
			r.waitPort()
			to := "127.0.0.5" // not the machine's primary address; replies must still come from it
			switch host {
			case "127.0.0.1":
				to = host
			case "::", "::1":
				to = "::1"
			}
			var clients sync.WaitGroup
			for n := range 20 {
				clients.Go(func() { echoBursts(t, netip.AddrPortFrom(netip.MustParseAddr(to), published), n) })
			}
			clients.Wait()
		})
	}
}

// echoBursts sends bursts of datagrams of two sizes and expects each back. Lost ones are resent.
func echoBursts(t *testing.T, to netip.AddrPort, seed int) {
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		t.Error(err)
		return
	}
	defer c.Close()
	buf := make([]byte, 64<<10)
	for round, size := range []int{0, 1, 8, 1200, 1201, 9000, 30000} {
		waits := map[string]bool{}
		for i := range min(20, max(60_000/max(size, 1), 3)) { // no more than fits into a socket
			p := bytes.Repeat([]byte{byte(seed), byte(round), byte(i)}, size)
			waits[string(p[:max(size-i/7%2, 0)])] = true
		}
		for end := time.Now().Add(20 * time.Second); len(waits) > 0; {
			if time.Now().After(end) {
				t.Errorf("%d datagrams of %d bytes did not come back", len(waits), size)
				return
			}
			for p := range waits {
				if _, err := c.Write([]byte(p)); err != nil {
					t.Error(err)
					return
				}
			}
			_ = c.SetReadDeadline(time.Now().Add(500 * time.Millisecond))
			for len(waits) > 0 {
				n, err := c.Read(buf)
				if err != nil {
					break
				}
				if buf := buf[:n]; len(buf) > 1 && (buf[0] != byte(seed)) {
					t.Errorf("got another client's: %d bytes of %d", n, buf[0])
					return
				}
				delete(waits, string(buf[:n])) // a late duplicate is ignored
			}
		}
	}
}

// Datagrams sent with UDP_SEGMENT are forwarded as separate datagrams.
func TestUDPSegments(t *testing.T) {
	r, published, target := newRig(t, func(c *Config) { c.Loops = 1 }), testenv.Port(t), testenv.Port(t)
	r.deploy(1, portSpec("udp", published, target))
	sizes := make(chan int, 100)
	r.serveDatagrams(target, func(data []byte, _ netip.AddrPort) []byte {
		sizes <- len(data)
		return nil
	})
	r.waitPort()
	c, err := net.DialUDP("udp", nil, &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(published)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	raw, err := c.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	if ctl := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_SEGMENT, 1000) }); ctl != nil || err != nil {
		t.Fatal(ctl, err)
	}
	if _, err := c.Write(make([]byte, 10_500)); err != nil {
		t.Fatal(err)
	}
	for i := range 11 {
		if got, want := <-sizes, min(1000, 10_500-1000*i); got != want {
			t.Errorf("datagram %d has %d bytes, want %d", i, got, want)
		}
	}
}

// When the kernel reports a replica's port as closed, the flow moves to another replica.
func TestUDPFlowLeavesAClosedPort(t *testing.T) {
	r, published, target := newRig(t, nil), testenv.Port(t), testenv.Port(t)
	r.deploy(1, portSpec("udp", published, target))
	first := r.serveUDP(target, "first")
	r.waitPort()
	c, err := net.Dial("udp", netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), published).String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if got := ask(t, c); got != "first" {
		t.Fatalf("got %q", got)
	}
	first.stop()
	r.serveUDP(target, "second")
	buf := make([]byte, 100)
	r.eventually("the second answers", func() bool {
		_, _ = c.Write([]byte("who")) // the first may be lost
		_ = c.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		n, err := c.Read(buf)
		return err == nil && string(buf[:n]) == "second"
	})
}

// Flows have a global limit and count against the per-client connection limit.
func TestUDPFlowsAreBounded(t *testing.T) {
	r := newRig(t, func(c *Config) { c.UDP.Max, c.Hold.ClientConns = 4, 2 })
	published, target := testenv.Port(t), testenv.Port(t)
	r.deploy(1, portSpec("udp", published, target))
	rep := r.serveUDP(target, "here")
	r.waitPort()
	from := func(ip string) net.Conn {
		t.Helper()
		d := net.Dialer{LocalAddr: &net.UDPAddr{IP: net.ParseIP(ip)}}
		c, err := d.Dial("udp", netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), published).String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	for _, ip := range []string{"127.8.1.1", "127.8.1.1", "127.8.1.2"} {
		ask(t, from(ip))
	}
	from("127.8.1.1").Write([]byte("who"))
	r.eventually("a third of a client is refused", func() bool { return r.gw.set.Clients().Refused() == 1 })
	ask(t, from("127.8.1.2"))
	from("127.8.1.3").Write([]byte("who"))
	r.eventually("a fifth of all is refused", func() bool { _, refused := r.gw.loops.Flows(); return refused == 1 })
	if n, _ := r.gw.loops.Flows(); n != 4 {
		t.Errorf("%d flows", n)
	}
	if n, _ := r.gw.InFlight(rep.id); n != 4 {
		t.Errorf("%d in flight", n)
	}
}

// A service's per-client limit covers connections and flows together, over all its non-HTTP ports.
func TestServiceClientConnectionLimit(t *testing.T) {
	r, target := newRig(t, nil), testenv.Port(t)
	tcp, udp := testenv.Port(t), testenv.Port(t)
	spec := portSpec("tcp", tcp, target)
	spec.Ports = append(spec.Ports, portSpec("udp", udp, target).Ports...)
	spec.ClientConnections = 2
	r.deploy(1, spec)
	rep := r.serveRaw(1, target, func(c net.Conn) { io.Copy(c, c) })
	answerDatagrams(t, netip.AddrPortFrom(rep.ip, target), func(data []byte, _ netip.AddrPort) []byte { return data })
	r.eventually("ports open", func() bool { p := r.gw.Ports(); return len(p) == 2 && p[0].Error+p[1].Error == "" })
	at := fmt.Sprint("127.0.0.1:", tcp)
	one := dialFrom(t, "127.8.2.1", at)
	io.WriteString(one, "x")
	if _, err := io.ReadFull(one, make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	flow, err := net.Dial("udp", fmt.Sprint("127.0.0.1:", udp)) // of 127.0.0.1
	if err != nil {
		t.Fatal(err)
	}
	defer flow.Close()
	ask(t, flow)
	two := dialFrom(t, "127.0.0.1", at)
	io.WriteString(two, "x")
	if _, err := io.ReadFull(two, make([]byte, 1)); err != nil {
		t.Errorf("a second of a client with a flow: %v", err)
	}
	if !refused(t, "127.0.0.1", at, "x") {
		t.Error("a third of a client with a flow and a connection was let in")
	}
	if refused(t, "127.8.2.1", at, "x") {
		t.Error("another client's second was refused")
	}
	r.update(func(s *store.Snapshot, tx *store.Tx) { // a higher limit applies immediately
		was, _ := s.Releases.Get(store.ReleaseKey("shop", "web", 1))
		now := *was
		now.Spec.ClientConnections = 3
		tx.Put(&now)
	})
	r.eventually("a third is let in", func() bool { return !refused(t, "127.0.0.1", at, "x") })
	if n := r.gw.set.View().Backends[0].OverClientLimit.Load() + r.gw.set.View().Backends[1].OverClientLimit.Load(); n == 0 {
		t.Error("refusals are not counted")
	}
}

func TestWebSocketIsRelayedAndSeveredAtTheEnd(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		rep := r.serve(1, port, http.HandlerFunc(echoSocket))
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		c, _, err := websocket.Dial(ctx, "ws://"+r.addr+"/chat", nil)
		if err != nil {
			t.Fatal(err)
		}
		defer c.CloseNow()
		c.SetReadLimit(1 << 20)
		exchange := func(what string) {
			t.Helper()
			want := []byte(strings.Repeat(what, 50_000))
			if err := c.Write(ctx, websocket.MessageText, want); err != nil {
				t.Fatal(err)
			}
			if _, got, err := c.Read(ctx); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("%s: got %d bytes, %v", what, len(got), err)
			}
		}
		exchange("a")
		rep.drain()
		r.eventually("counted in flight", func() bool { return rep.record() == 1 })
		exchange("draining")
		rep.status(holdfast.Stopped, false)
		if _, _, err := c.Read(ctx); err == nil || ctx.Err() != nil {
			t.Errorf("the socket of a stopped replica goes on: %v", err)
		}
		r.eventually("nothing in flight", func() bool { return rep.record() == 0 })
	})
}

func TestClosedWebSocketIsNoLongerInFlight(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		rep := r.serve(1, port, http.HandlerFunc(echoSocket))
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		for range 2 {
			c, _, err := websocket.Dial(ctx, "ws://"+r.addr+"/chat", nil)
			if err != nil {
				t.Fatal(err)
			}
			if err := c.Close(websocket.StatusNormalClosure, "bye"); err != nil {
				t.Errorf("close: %v", err)
			}
		}
		r.eventually("nothing in flight", func() bool { n, _ := r.gw.InFlight(rep.id); return n == 0 })
	})
}

func echoSocket(w http.ResponseWriter, req *http.Request) {
	c, err := websocket.Accept(w, req, nil)
	if err != nil {
		return
	}
	defer c.CloseNow()
	c.SetReadLimit(1 << 20)
	for {
		kind, data, err := c.Read(req.Context())
		if err != nil {
			return
		}
		if err := c.Write(req.Context(), kind, data); err != nil {
			return
		}
	}
}

// A replica sends a lot of data, closes and stops before its client has read any of it. All of it
// must arrive.
func TestStoppedReplicaDataIsDelivered(t *testing.T) {
	words := bytes.Repeat([]byte("0123456789abcdef"), 1<<16) // fits into the sockets' buffers on the way
	t.Run("tcp", func(t *testing.T) {
		r, published, target := newRig(t, nil), testenv.Port(t), testenv.Port(t)
		r.deploy(1, portSpec("tcp", published, target))
		said := make(chan bool, 1)
		rep := r.serveRaw(1, target, func(c net.Conn) {
			c.Write(words)
			c.Close()
			said <- true
		})
		r.waitPort()
		r.addr = netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), published).String()
		r.readAfterStop(rep, said, "", words)
	})
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		said := make(chan bool, 1)
		rep := r.serveRaw(1, port, func(c net.Conn) {
			c.Read(make([]byte, 4096))
			fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", len(words))
			c.Write(words)
			c.Close()
			said <- true
		})
		r.readAfterStop(rep, said, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", words)
	})
}

// readAfterStop sends request, stops rep, and only then reads.
func (r *rig) readAfterStop(rep *replica, said <-chan bool, request string, want []byte) {
	r.t.Helper()
	_, br := r.raw(request)
	if _, err := br.Peek(1); err != nil {
		r.t.Fatal(err)
	}
	<-said
	rep.status(holdfast.Stopped, false)
	r.eventually("the gateway knows", func() bool {
		live := r.gw.set.Replica(rep.id)
		return live != nil && live.Gone().Err() != nil
	})
	got, err := io.ReadAll(br)
	if err != nil || !bytes.HasSuffix(got, want) {
		r.t.Errorf("got %d bytes, %v; want %d", len(got), err, len(want))
	}
}

// Bulk data in both directions, small messages in between, and a client that reads late: every byte
// arrives in order.
func TestTCPBulkBothWays(t *testing.T) {
	r, published, target := newRig(t, func(c *Config) { c.Loops = 1 }), testenv.Port(t), testenv.Port(t)
	r.deploy(1, portSpec("tcp", published, target))
	const size = 24 << 20
	r.serveRaw(1, target, func(c net.Conn) {
		defer c.Close()
		io.WriteString(c, "welcome")
		io.Copy(c, io.TeeReader(c, io.Discard)) // TeeReader prevents splicing on this side
	})
	r.waitPort()
	c, err := net.Dial("tcp", netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), published).String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	sent, done := sha256.New(), make(chan struct{})
	go func() {
		defer close(done)
		w := io.MultiWriter(sent, c)
		for left, n := size, 1; left > 0; n = n*3%200_000 + 1 {
			n = min(n, left)
			if _, err := w.Write(bytes.Repeat([]byte{byte(n)}, n)); err != nil {
				t.Error(err)
				return
			}
			left -= n
		}
		c.(*net.TCPConn).CloseWrite()
	}()
	welcome := make([]byte, 7)
	if _, err := io.ReadFull(c, welcome); err != nil || string(welcome) != "welcome" {
		t.Fatalf("%q, %v", welcome, err)
	}
	got := sha256.New()
	n, err := io.Copy(got, c)
	<-done
	if err != nil || n != size || !bytes.Equal(got.Sum(nil), sent.Sum(nil)) {
		t.Errorf("%d of %d bytes, %v, and not the same", n, size, err)
	}
}
