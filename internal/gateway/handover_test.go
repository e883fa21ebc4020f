package gateway

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/holdfast/holdfast/internal/sys/handover"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// replace hands the rig's gateway over to a new one. It returns the old gateway and a function that
// waits for it to stop.
func (r *rig) replace(change func(*Config)) (former *Gateway, wait func()) {
	r.t.Helper()
	ours, theirs, err := handover.Pair()
	if err != nil {
		r.t.Fatal(err)
	}
	former, endFormer := r.gw, r.end
	var left sync.WaitGroup
	left.Go(func() {
		if err := former.HandOver(ours); err != nil {
			r.t.Errorf("hand over: %v", err)
		}
	})
	estate, err := handover.Inherit(theirs)
	if err != nil {
		r.t.Fatal(err)
	}
	r.run(func(c *Config) {
		if change != nil {
			change(c)
		}
		c.Inherited = estate
	})
	<-r.gw.Started()
	return former, func() {
		left.Wait()
		endFormer()
	}
}

// No request fails during repeated handovers under load.
func TestUpgradeUnderLoad(t *testing.T) {
	for _, loops := range []int{1, 4} {
		t.Run(fmt.Sprint(loops, " loops"), func(t *testing.T) {
			some := func(c *Config) { c.Engine, c.Loops = "loops", loops }
			r, port := newRig(t, some), testenv.Port(t)
			r.deploy(1, httpSpec(port))
			r.serve(1, port, http.HandlerFunc(echoNonce))
			stop := make(chan struct{})
			var ok atomic.Int64
			result := r.loadWith(8, stop, &ok, func(c *http.Client, nonce string, _ bool) error { return r.one(c, nonce, false) })
			for range 3 {
				before := ok.Load()
				r.eventually("requests go on", func() bool { return ok.Load() > before+50 })
				_, wait := r.replace(some)
				wait()
			}
			before := ok.Load()
			r.eventually("requests go on", func() bool { return ok.Load() > before+50 })
			close(stop)
			if failed := result(); len(failed) > 0 {
				t.Errorf("%d requests answered, %d failed, first: %v", ok.Load(), len(failed), failed[0])
			}
		})
	}
}

// A handover preserves idle clients, an in-flight request, a partial head, a WebSocket and a TCP
// connection. The drain counts them, and the old gateway stops.
func TestUpgradeKeepsConnections(t *testing.T) {
	r := newRig(t, nil)
	port, published := testenv.Port(t), testenv.Port(t)
	spec := portSpec("tcp", published, port)
	spec.Routes = []holdfast.Route{{Host: "h", Port: port}}
	spec.Ports[0].Target = port + 1
	r.deploy(1, spec)
	reached, finish := make(chan bool), make(chan bool)
	rep := r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		switch req.URL.Path {
		case "/chat":
			echoSocket(w, req)
		case "/slow":
			reached <- true
			<-finish
		}
		io.WriteString(w, req.URL.Path)
	}))
	echo, err := net.Listen("tcp", netip.AddrPortFrom(rep.ip, port+1).String())
	if err != nil {
		t.Fatal(err)
	}
	defer echo.Close()
	go func() {
		for {
			c, err := echo.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				io.Copy(c, c)
			}()
		}
	}()
	r.waitPort()
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	chat, _, err := websocket.Dial(ctx, "ws://"+r.addr+"/chat", &websocket.DialOptions{Host: "h"})
	if err != nil {
		t.Fatal(err)
	}
	defer chat.CloseNow()
	relayed, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", published))
	if err != nil {
		t.Fatal(err)
	}
	defer relayed.Close()
	say := func(what string) {
		t.Helper()
		if err := chat.Write(ctx, websocket.MessageText, []byte(what)); err != nil {
			t.Fatalf("WebSocket, %s: %v", what, err)
		}
		if _, got, err := chat.Read(ctx); err != nil || string(got) != what {
			t.Fatalf("WebSocket, %s: %q, %v", what, got, err)
		}
		_ = relayed.SetDeadline(time.Now().Add(20 * time.Second))
		buf := make([]byte, len(what))
		if _, err := io.WriteString(relayed, what); err != nil {
			t.Fatalf("TCP, %s: %v", what, err)
		}
		if _, err := io.ReadFull(relayed, buf); err != nil || string(buf) != what {
			t.Fatalf("TCP, %s: %q, %v", what, buf, err)
		}
	}
	say("before")
	request := func(path string) string { return "GET " + path + " HTTP/1.1\r\nHost: h\r\n\r\n" }
	idle, idleReader := r.raw(request("/idle"))
	expect(t, idleReader, "/idle")
	half, halfReader := r.raw(request("/half")[:20])
	slow, slowReader := r.raw(request("/slow"))
	<-reached

	_, wait := r.replace(nil)
	say("after")
	io.WriteString(idle, request("/again"))
	expect(t, idleReader, "/again")
	io.WriteString(half, request("/half")[20:])
	expect(t, halfReader, "/half")
	r.eventually("the new gateway has the relays", func() bool { n, _ := r.gw.InFlight(rep.id); return n == 2 })
	rep.drain()
	r.eventually("in flight in both", func() bool { return rep.record() == 3 })
	close(finish)
	expect(t, slowReader, "/slow")
	r.eventually("the relays alone are in flight", func() bool { return rep.record() == 2 })
	wait()
	r.serve(1, port, text("other"))
	io.WriteString(slow, request("/more"))
	expect(t, slowReader, "other")
	say("at last")
	chat.CloseNow()
	relayed.Close()
	rep.drained()
}

// During repeated handovers no datagram is lost, and the replica sees each UDP client at one
// address.
func TestUpgradeKeepsFlows(t *testing.T) {
	for _, loops := range []int{1, 3} {
		t.Run(fmt.Sprint(loops, " loops"), func(t *testing.T) {
			some := func(c *Config) { c.Loops = loops }
			r, published, target := newRig(t, some), testenv.Port(t), testenv.Port(t)
			r.deploy(1, portSpec("udp", published, target))
			r.serveDatagrams(target, func(_ []byte, from netip.AddrPort) []byte { return []byte(from.String()) })
			rep := r.serveDatagrams(target, func(_ []byte, from netip.AddrPort) []byte { return []byte(from.String()) })
			r.waitPort()
			stop := make(chan struct{})
			var talk sync.WaitGroup
			var asked atomic.Int64
			seenAs := map[net.Conn]string{}
			for range 8 {
				c, err := net.Dial("udp", fmt.Sprint("127.0.0.1:", published))
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				first := ask(t, c)
				seenAs[c] = first
				talk.Go(func() {
					for !closed(stop) {
						_ = c.SetDeadline(time.Now().Add(20 * time.Second))
						buf := make([]byte, 100)
						c.Write([]byte("who"))
						n, err := c.Read(buf)
						if err != nil || string(buf[:n]) != first {
							t.Errorf("asked after %d: %q, %v, and %q at first", asked.Load(), buf[:n], err, first)
							return
						}
						asked.Add(1)
					}
				})
			}
			n, _ := r.gw.InFlight(rep.id)
			for range 3 {
				before := asked.Load()
				r.eventually("they go on", func() bool { return asked.Load() > before+100 })
				_, wait := r.replace(some)
				wait()
				r.eventually("its flows are in flight", func() bool { now, _ := r.gw.InFlight(rep.id); return now == n })
			}
			close(stop)
			talk.Wait()
			// The last gateway may still be adopting flows. It reads a client's datagram only after it has adopted that client's flow.
			for c, first := range seenAs {
				if last := ask(t, c); last != first {
					t.Errorf("the replica sees a client at %s, and saw it at %s before the handovers", last, first)
				}
			}
			if open, _ := r.gw.loops.Flows(); open != 8 {
				t.Errorf("%d flows of 8 clients", open)
			}
		})
	}
}

func expect(t *testing.T, br *bufio.Reader, want string) {
	t.Helper()
	resp, err := http.ReadResponse(br, nil)
	if err != nil {
		t.Fatalf("%s: %v", want, err)
	}
	defer resp.Body.Close()
	if got, err := io.ReadAll(resp.Body); err != nil || string(got) != want || resp.Close {
		t.Errorf("got %q, %v, close %v, want %q", got, err, resp.Close, want)
	}
}

// A successor that dies before it is ready changes nothing.
func TestUpgradeThatFailsChangesNothing(t *testing.T) {
	r, port := newRig(t, nil), testenv.Port(t)
	r.deploy(1, httpSpec(port))
	r.serve(1, port, text("hello"))
	ours, theirs, err := handover.Pair()
	if err != nil {
		t.Fatal(err)
	}
	result := make(chan error, 1)
	go func() { result <- r.gw.HandOver(ours) }()
	estate, err := handover.Inherit(theirs)
	if err != nil {
		t.Fatal(err)
	}
	estate.Abort()
	if err := <-result; err == nil {
		t.Error("handed over to nobody")
	}
	for range 3 {
		if status, body := r.get(r.client(), "/"); status != 200 || body != "hello" {
			t.Errorf("%d %q", status, body)
		}
	}
}

// If the successor dies after it has started, a fresh gateway replaces it and the old one stops.
func TestUpgradeWhenSuccessorDies(t *testing.T) {
	r, port := newRig(t, nil), testenv.Port(t)
	r.deploy(1, httpSpec(port))
	reached, finish := make(chan bool), make(chan bool)
	r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		reached <- true
		<-finish
		io.WriteString(w, "done")
	}))
	_, br := r.raw("GET / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
	<-reached
	ours, theirs, err := handover.Pair()
	if err != nil {
		t.Fatal(err)
	}
	handed := make(chan error, 1)
	former, end := r.gw, r.end
	go func() { handed <- former.HandOver(ours) }()
	estate, err := handover.Inherit(theirs)
	if err != nil {
		t.Fatal(err)
	}
	if err := estate.Begin(); err != nil { // then it dies: its sockets are closed
		t.Fatal(err)
	}
	estate.Close()
	finish <- true
	resp, err := http.ReadResponse(br, nil)
	if err != nil {
		t.Fatal(err)
	}
	if body, _ := io.ReadAll(resp.Body); string(body) != "done" {
		t.Errorf("in flight: %q", body)
	}
	<-handed
	end()
	r.run(nil)
	go func() { <-reached; finish <- true }()
	if status, body := r.get(r.client(), "/"); status != 200 || body != "done" {
		t.Errorf("%d %q", status, body)
	}
}
