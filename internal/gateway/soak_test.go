package gateway

import (
	"bufio"
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

var soakFor = flag.Duration("soak", 7*time.Second, "how long the soak test runs on each data path")

// TestSoak starts, stops and kills replicas and changes routes under both well-behaved and
// misbehaving clients. No well-behaved request may fail or get another's response, relayed bytes
// may not be mixed up, memory must not grow, and nothing may leak. `make run SUITE=soak` runs it for half an
// hour.
func TestSoak(t *testing.T) {
	for _, engine := range engines {
		t.Run(engine, func(t *testing.T) {
			files, routines := openFiles(t), runtime.NumGoroutine()
			t.Run("run", func(t *testing.T) { soak(t, engine) }) // its clean-up is over when it returns
			http.DefaultTransport.(*http.Transport).CloseIdleConnections()
			waitBelow(t, "goroutines", routines+3, runtime.NumGoroutine)
			waitBelow(t, "open files", files+3, func() int { return openFiles(t) })
		})
	}
}

func openFiles(t testing.TB) int {
	t.Helper()
	dir, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	return len(dir)
}

func waitBelow(t *testing.T, what string, limit int, count func() int) {
	t.Helper()
	for end := time.Now().Add(time.Minute); count() > limit; {
		if time.Now().After(end) {
			t.Fatalf("%d %s are left, want at most %d", count(), what, limit)
		}
		time.Sleep(10 * time.Millisecond) // poll interval
	}
}

func soak(t *testing.T, engine string) {
	r := newRig(t, func(c *Config) {
		c.Engine, c.Loops, c.Log, c.UDP.Idle = engine, 4, slog.New(slog.DiscardHandler), time.Second
	})
	s := &soaking{rig: r, http: testenv.Port(t), echo: testenv.Port(t), tcp: testenv.Port(t), udp: testenv.Port(t), stop: make(chan struct{})}
	s.deploy(1)
	live := []*replica{s.serve(1), s.serve(1), s.serve(1)}
	result := r.loadWith(8, s.stop, &s.answered, func(c *http.Client, nonce string, _ bool) error { return r.one(c, nonce, false) })
	var others sync.WaitGroup
	for _, client := range []func(*soaking){
		hangUpEarly, sendGarbage, readHalf, readSlowly, dribble, resetEarly, pipelineAndLeave, chat, relayed, datagrams,
	} {
		others.Go(func() {
			for !closed(s.stop) {
				client(s)
				s.others.Add(1)
			}
		})
	}
	began, early, lastErr := time.Now(), 0, time.Now()
	for release := 2; time.Since(began) < *soakFor; release++ {
		before := s.answered.Load()
		r.eventually("requests go on", func() bool { return s.answered.Load() > before+20 })
		s.deploy(release)
		i := rand.IntN(len(live))
		live[i] = s.replace(live[i], release)
		if early == 0 && time.Since(began) > *soakFor/5 {
			early = heap()
		}
		if time.Since(lastErr) > time.Minute {
			lastErr = time.Now()
			s.tell(release)
		}
	}
	s.tell(-1)
	if late := heap(); late > early+early/4+16<<20 {
		t.Errorf("%d bytes are in use, and were %d after a fifth of the time", late, early)
	}
	close(s.stop)
	others.Wait()
	if failed := result(); len(failed) > 0 {
		t.Errorf("%d requests answered, %d failed, first: %v", s.answered.Load(), len(failed), failed[:min(3, len(failed))])
	}
	r.eventually("nothing is in flight", func() bool {
		for _, ep := range r.gw.set.Endpoints() {
			if n, _ := r.gw.InFlight(ep.Replica.ID); n != 0 {
				return false
			}
		}
		return true
	})
	for _, rep := range live {
		rep.stop()
	}
}

// soaking is a run of TestSoak.
type soaking struct {
	*rig
	http, echo       uint16 // of replicas
	tcp, udp         uint16 // published, relayed to echo
	stop             chan struct{}
	answered, others atomic.Int64
	relayed, flown   atomic.Int64 // messages echoed back
	udpClients       int
}

// heap returns the live heap size after garbage collection.
func heap() int {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

func (s *soaking) tell(release int) {
	s.t.Logf("release %d: %d requests, %d others, %d messages over TCP, %d over UDP; heap %d KB, resident %d KB, %d files, %d goroutines",
		release, s.answered.Load(), s.others.Load(), s.relayed.Load(), s.flown.Load(), heap()>>10, resident(s.t)>>10, openFiles(s.t),
		runtime.NumGoroutine())
}

func resident(t testing.TB) int {
	t.Helper()
	data, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		t.Fatal(err)
	}
	var size, pages int
	if _, err := fmt.Sscan(string(data), &size, &pages); err != nil {
		t.Fatal(err)
	}
	return pages * os.Getpagesize()
}

// deploy adds or removes a second route and deletes releases without replicas.
func (s *soaking) deploy(release int) {
	spec := httpSpec(s.http)
	if release%2 == 0 {
		spec.Routes = append(spec.Routes, holdfast.Route{PathPrefix: "/extra", Port: s.http})
	}
	spec.Ports = append(portSpec("tcp", s.tcp, s.echo).Ports, portSpec("udp", s.udp, s.echo).Ports...)
	s.rig.deploy(release, spec)
	s.update(func(_ *store.Snapshot, tx *store.Tx) {
		tx.Delete(&holdfast.Release{App: "shop", Service: "web", Number: release - 60})
	})
}

// serve adds a replica with its servers. Unlike rig.serve it registers no cleanup, because there
// are many.
func (s *soaking) serve(release int) *replica {
	s.t.Helper()
	ip := nextIP()
	web, err := net.Listen("tcp", netip.AddrPortFrom(ip, s.http).String())
	if err != nil {
		s.t.Fatal(err)
	}
	echo, err := net.Listen("tcp", netip.AddrPortFrom(ip, s.echo).String())
	if err != nil {
		s.t.Fatal(err)
	}
	udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(ip, s.echo)))
	if err != nil {
		s.t.Fatal(err)
	}
	srv := &http.Server{Handler: http.HandlerFunc(soakServer), ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0)}
	gone, end := context.WithCancel(s.ctx)
	go srv.Serve(web)
	go func() {
		for {
			c, err := echo.Accept()
			if err != nil {
				return
			}
			stop := context.AfterFunc(gone, func() { c.Close() })
			go func() {
				defer stop()
				defer c.Close()
				io.Copy(c, struct{ io.Reader }{c}) // prevents splicing, which would keep a pipe
			}()
		}
	}()
	go func() {
		buf := make([]byte, 2000)
		for {
			n, from, err := udp.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			udp.WriteToUDPAddrPort(buf[:n], from)
		}
	}()
	return s.add(release, ip, func() {
		srv.Close()
		echo.Close()
		udp.Close()
		end()
	})
}

// replace drains or kills a replica and returns a new one.
func (s *soaking) replace(old *replica, release int) *replica {
	rep := s.serve(release)
	if rand.IntN(2) == 0 {
		old.retire()
		return rep
	}
	old.stop() // dies: noticed by the gateway first, by the agent later
	old.status(holdfast.Failed, false)
	old.remove()
	return rep
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

var big = make([]byte, 4<<20)

func soakServer(w http.ResponseWriter, req *http.Request) {
	switch req.URL.Path {
	case "/chat":
		echoSocket(w, req)
	case "/big":
		w.Write(big)
	default:
		echoNonce(w, req)
	}
}

func (r *rig) dial() (net.Conn, bool) {
	c, err := net.Dial("tcp", r.addr)
	if err != nil {
		return nil, false
	}
	_ = c.SetDeadline(time.Now().Add(10 * time.Second))
	return c, true
}

func hangUpEarly(s *soaking) {
	c, ok := s.dial()
	if !ok {
		return
	}
	defer c.Close()
	request := "POST /?n=x HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n" + strings.Repeat("b", 100)
	io.WriteString(c, request[:rand.IntN(len(request))])
}

func sendGarbage(s *soaking) {
	c, ok := s.dial()
	if !ok {
		return
	}
	defer c.Close()
	junk := make([]byte, 500)
	for i := range junk {
		junk[i] = byte(rand.Uint32())
	}
	io.WriteString(c, "GET /?n=1 HTTP/1.1\r\nHost: x\r\n\r\n")
	c.Write(junk)
	io.WriteString(c, "\r\n\r\n")
	io.Copy(io.Discard, c)
}

func readHalf(s *soaking) {
	c, ok := s.dial()
	if !ok {
		return
	}
	defer c.Close()
	io.WriteString(c, "GET /big HTTP/1.1\r\nHost: x\r\n\r\n")
	io.CopyN(io.Discard, c, int64(rand.IntN(4<<20)))
}

func pipelineAndLeave(s *soaking) {
	c, ok := s.dial()
	if !ok {
		return
	}
	defer c.Close()
	n := 1 + rand.IntN(10)
	io.WriteString(c, strings.Repeat("GET /extra?n=7 HTTP/1.1\r\nHost: x\r\n\r\n", n))
	br := bufio.NewReader(c)
	for range rand.IntN(n) {
		resp, err := http.ReadResponse(br, nil)
		if err != nil {
			return
		}
		io.Copy(io.Discard, resp.Body)
	}
}

func chat(s *soaking) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	c, _, err := websocket.Dial(ctx, "ws://"+s.addr+"/chat", nil)
	if err != nil {
		return
	}
	defer c.CloseNow()
	for i := range rand.IntN(20) {
		want := fmt.Sprint("message ", i)
		if c.Write(ctx, websocket.MessageText, []byte(want)) != nil {
			return
		}
		_, got, err := c.Read(ctx)
		if err != nil {
			return // its replica stopped
		}
		if string(got) != want {
			s.t.Errorf("chat: got %q, want %q", got, want)
		}
	}
}

// readSlowly reads a long response in small pieces and disconnects.
func readSlowly(s *soaking) {
	c, ok := s.dial()
	if !ok {
		return
	}
	defer c.Close()
	_ = c.(*net.TCPConn).SetReadBuffer(4 << 10)
	io.WriteString(c, "GET /big HTTP/1.1\r\nHost: x\r\n\r\n")
	for range 20 {
		if _, err := io.CopyN(io.Discard, c, 4<<10); err != nil {
			return
		}
		s.pause(20 * time.Millisecond)
	}
}

// dribble sends a head byte by byte, usually not all of it.
func dribble(s *soaking) {
	c, ok := s.dial()
	if !ok {
		return
	}
	defer c.Close()
	const head = "GET /?n=slow HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
	for i := range 1 + rand.IntN(len(head)) {
		if _, err := io.WriteString(c, head[i:i+1]); err != nil {
			return
		}
		s.pause(5 * time.Millisecond)
	}
}

// pause delays a client.
func (s *soaking) pause(d time.Duration) {
	select {
	case <-s.stop:
	case <-time.After(d):
	}
}

// resetEarly resets its connection partway through a request or response.
func resetEarly(s *soaking) {
	c, ok := s.dial()
	if !ok {
		return
	}
	defer c.Close()
	_ = c.(*net.TCPConn).SetLinger(0)
	const request = "GET /big HTTP/1.1\r\nHost: x\r\n\r\n"
	n, _ := io.WriteString(c, request[:1+rand.IntN(len(request))])
	if n == len(request) {
		io.CopyN(io.Discard, c, int64(rand.IntN(1<<20)))
	}
}

// relayed exchanges messages of all sizes over TCP.
func relayed(s *soaking) {
	c, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", s.tcp))
	if err != nil {
		return
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(10 * time.Second))
	for range rand.IntN(20) {
		want := make([]byte, 1+rand.IntN(1<<(4+rand.IntN(14))))
		for i := range want {
			want[i] = byte(rand.Uint32())
		}
		go c.Write(want) // it may exceed the socket buffers
		got := make([]byte, len(want))
		if _, err := io.ReadFull(c, got); err != nil {
			return // its replica stopped
		}
		if !bytes.Equal(got, want) {
			s.t.Errorf("relayed: %d bytes are not what was sent", len(want))
			return
		}
		s.relayed.Add(1)
	}
}

// datagrams sends UDP requests. Datagrams may be lost. Each call has its own IP address, because the kernel can reuse the last call's
// port, which would then get that call's late replies.
func datagrams(s *soaking) {
	s.udpClients++
	from := &net.UDPAddr{IP: net.IPv4(127, 67, byte(s.udpClients>>8), byte(s.udpClients))}
	c, err := net.DialUDP("udp", from, &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(s.udp)})
	if err != nil {
		return
	}
	defer c.Close()
	buf := make([]byte, 2000)
	id := rand.Uint64()
	for i := range rand.IntN(20) {
		fmt.Fprintf(c, "%d %d", id, i)
		_ = c.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		n, err := c.Read(buf)
		if err != nil {
			continue
		}
		var of uint64
		var k int
		if _, err := fmt.Sscan(string(buf[:n]), &of, &k); err != nil || of != id || k > i {
			s.t.Errorf("flow %d, asked %d: got %q", id, i, buf[:n])
			return
		}
		s.flown.Add(1)
	}
}
