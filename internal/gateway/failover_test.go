package gateway

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

func TestRollingReplacementDropsNothing(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		h := http.HandlerFunc(echoNonce)
		live := []*replica{r.serve(1, port, h), r.serve(1, port, h), r.serve(1, port, h)}
		stop := make(chan struct{})
		var ok atomic.Int64
		result := r.load(16, stop, &ok)
		for release := 2; release < 5; release++ {
			r.deploy(release, httpSpec(port))
			for i, old := range live {
				before := ok.Load()
				r.eventually("under load", func() bool { return ok.Load() > before+30 })
				live[i] = r.serve(release, port, h)
				old.retire()
			}
		}
		close(stop)
		if bad := result(); len(bad) > 0 {
			t.Errorf("%d requests, %d failed, first: %v", ok.Load(), len(bad), bad[:min(3, len(bad))])
		}
		r.eventually("drain records removed", func() bool { return r.store.Snapshot().Drains.Len() == 0 })
	})
}

func TestKilledReplicasGetsAreRetried(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		var reached atomic.Int32
		hang := make(chan struct{})
		defer close(hang)
		victim := r.serve(1, port, http.HandlerFunc(func(_ http.ResponseWriter, req *http.Request) {
			reached.Add(1)
			<-hang
		}))
		results := make(chan string, 20)
		for range cap(results) {
			go func() {
				resp, err := r.client().Get("http://" + r.addr + "/")
				if err != nil {
					results <- err.Error()
					return
				}
				body, _ := io.ReadAll(resp.Body)
				results <- string(body)
			}()
		}
		r.eventually("all in flight to the victim", func() bool { return reached.Load() == int32(cap(results)) })
		r.serve(1, port, text("other"))
		victim.stop() // like kill -9: connections break, new ones are refused, and the store does not know yet
		for range cap(results) {
			if got := <-results; got != "other" {
				t.Errorf("got %q", got)
			}
		}
	})
}

func TestSentPostIsNotRetried(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		var seen atomic.Int32
		breakOff := func(c net.Conn) {
			c.Read(make([]byte, 4096))
			seen.Add(1)
			c.Close()
		}
		r.serveRaw(1, port, breakOff)
		r.serveRaw(1, port, breakOff)
		resp, err := r.client().Post("http://"+r.addr+"/", "text/plain", strings.NewReader("once"))
		if err != nil {
			t.Fatal(err)
		}
		if resp.StatusCode != 502 || seen.Load() != 1 {
			t.Errorf("status %d, sent %d times; want 502, once", resp.StatusCode, seen.Load())
		}
		status, _ := r.get(r.client(), "/")
		if status != 502 || seen.Load() < 3 {
			t.Errorf("GET: status %d, sent %d times; want 502 after several", status, seen.Load()-1)
		}
	})
}

func TestPutWithBodyIsRetried(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		var tries atomic.Int32
		h := http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			body, _ := io.ReadAll(req.Body)
			if tries.Add(1) == 1 {
				panic(http.ErrAbortHandler)
			}
			w.Write(body)
		})
		r.serve(1, port, h)
		r.serve(1, port, h)
		want := strings.Repeat("x", 50_000)
		req, _ := http.NewRequest("PUT", "http://"+r.addr+"/", strings.NewReader(want))
		resp, err := r.client().Do(req)
		if err != nil {
			t.Fatal(err)
		}
		if body, _ := io.ReadAll(resp.Body); string(body) != want || tries.Load() != 2 {
			t.Errorf("%d tries, got %d bytes, status %d", tries.Load(), len(body), resp.StatusCode)
		}
	})
}

func TestRequestsAreHeldUntilAReplicaIsReady(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		r.eventually("routed", func() bool { return len(r.gw.Table().Routes) == 1 })
		results := make(chan error, 20)
		for i := range cap(results) {
			go func() { results <- r.one(r.client(), fmt.Sprint(i), i%2 == 0) }()
		}
		backend := r.gw.set.View().Backends[0]
		r.eventually("all held", func() bool { return backend.Waiting() == cap(results) })
		r.serve(1, port, http.HandlerFunc(echoNonce))
		for range cap(results) {
			if err := <-results; err != nil {
				t.Error(err)
			}
		}
	})
}

func TestHoldingIsBounded(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r := newRig(t, func(c *Config) {
			engine(c)
			c.Limits.HoldFor = 50 * time.Millisecond
			c.Hold.HoldMax = 2
		})
		r.deploy(1, httpSpec(80))
		r.eventually("routed", func() bool { return len(r.gw.Table().Routes) == 1 })
		statuses := make(chan *http.Response, 6)
		for range cap(statuses) {
			go func() {
				resp, err := r.client().Get("http://" + r.addr + "/")
				if err != nil {
					t.Error(err)
				}
				statuses <- resp
			}()
		}
		for range cap(statuses) {
			if resp := <-statuses; resp == nil || resp.StatusCode != 503 || resp.Header.Get("Retry-After") == "" {
				t.Errorf("got %+v", resp)
			}
		}
		backend := r.gw.set.View().Backends[0]
		if held := backend.Held.Load(); held < 2 || backend.Refused.Load() != 6 || backend.Waiting() != 0 {
			t.Errorf("held %d, refused %d, waiting %d", held, backend.Refused.Load(), backend.Waiting())
		}
	})
}

// A service's hold timeout overrides the gateway's.
func TestServiceHoldTimeout(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r := newRig(t, func(c *Config) {
			engine(c)
			c.Limits.HoldFor = time.Hour
		})
		spec := httpSpec(80)
		spec.Scale = &holdfast.Scale{Max: 1, Hold: holdfast.Duration(50 * time.Millisecond)}
		r.deploy(1, spec)
		r.eventually("routed", func() bool { return len(r.gw.Table().Routes) == 1 })
		if status, _ := r.get(r.client(), "/"); status != 503 {
			t.Errorf("got %d", status)
		}
	})
}

func TestServiceScaledToZeroIsNotWaitedFor(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r := newRig(t, engine)
		r.deploy(1, httpSpec(80))
		zero := 0
		r.update(func(_ *store.Snapshot, tx *store.Tx) {
			tx.Put(&holdfast.Service{App: "shop", Name: "web", Release: 1, Scale: &zero})
		})
		r.eventually("routed", func() bool {
			t := r.gw.Table()
			return len(t.Routes) == 1 && t.Backends[0].Idle != ""
		})
		if status, body := r.get(r.client(), "/"); status != 503 || !strings.Contains(body, "scaled to 0") {
			t.Errorf("got %d %q", status, body)
		}
	})
}

func TestRefusingReplicaIsSkipped(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		r.add(1, nextIP(), nil) // nothing listens there
		r.serve(1, port, http.HandlerFunc(echoNonce))
		for i := range 20 {
			if err := r.one(r.client(), fmt.Sprint(i), i%2 == 0); err != nil {
				t.Error(err)
			}
		}
	})
}

func TestDrainWaitsForWhatIsInFlight(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		reached, finish := make(chan bool), make(chan bool)
		old := r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			reached <- true
			<-finish
			io.WriteString(w, "old")
		}))
		c := r.client()
		result := make(chan string)
		go func() {
			resp, err := c.Get("http://" + r.addr + "/")
			if err != nil {
				result <- err.Error()
				return
			}
			body, _ := io.ReadAll(resp.Body)
			result <- string(body)
		}()
		<-reached
		r.serve(1, port, text("new"))
		old.drain()
		r.eventually("a record of one in flight", func() bool { return old.record() == 1 })
		if n, unrouted := r.gw.InFlight(old.id); n != 1 || !unrouted {
			t.Errorf("InFlight = %d, %v", n, unrouted)
		}
		for range 10 {
			if _, body := r.get(r.client(), "/"); body != "new" {
				t.Fatalf("a draining replica answered %q", body)
			}
		}
		finish <- true
		if got := <-result; got != "old" {
			t.Errorf("got %q", got)
		}
		old.drained()
		if _, body := r.get(c, "/"); body != "new" {
			t.Errorf("kept connection: got %q", body)
		}
	})
}

func TestGoneReplicaSeversWhatIsInFlight(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		reached := make(chan bool)
		hang := make(chan bool)
		defer close(hang)
		h := http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			reached <- true
			<-hang
		})
		rep := r.serve(1, port, h)
		status := make(chan int)
		go func() {
			resp, err := r.client().Post("http://"+r.addr+"/", "", strings.NewReader("x"))
			if err != nil {
				t.Error(err)
				status <- 0
				return
			}
			status <- resp.StatusCode
		}()
		<-reached
		rep.status(holdfast.Failed, false) // its packets go nowhere: no reset comes
		if got := <-status; got != 502 {
			t.Errorf("got %d", got)
		}
		r.eventually("nothing in flight", func() bool {
			n, unrouted := r.gw.InFlight(rep.id)
			return n == 0 && unrouted
		})
	})
}

func TestClientThatGoesAwayFreesTheReplica(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		reached, left := make(chan bool, 1), make(chan bool)
		rep := r.serve(1, port, http.HandlerFunc(func(_ http.ResponseWriter, req *http.Request) {
			reached <- true
			<-req.Context().Done()
			close(left)
		}))
		ctx, cancel := context.WithCancel(context.Background())
		req, _ := http.NewRequestWithContext(ctx, "GET", "http://"+r.addr+"/", nil)
		go func() {
			<-reached
			cancel()
		}()
		if _, err := r.client().Do(req); err == nil {
			t.Fatal("no error")
		}
		<-left
		r.eventually("nothing in flight", func() bool { n, _ := r.gw.InFlight(rep.id); return n == 0 })
	})
}

// A replica connection is reused after its client disconnects before or during the response, if the
// rest arrives soon.
func TestReplicaConnectionIsReusedAfterClientLeaves(t *testing.T) {
	const request = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
	long := strings.Repeat("hello", 4000)
	for name, parts := range map[string][2]string{
		"before it":  {"", "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello"},
		"in a head":  {"HTTP/1.1 200 OK\r\nContent-", "Length: 5\r\n\r\nhello"},
		"in a body":  {"HTTP/1.1 200 OK\r\nContent-Length: 20000\r\n\r\n" + long[:8000], long[8000:]},
		"in a chunk": {"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhe", "llo\r\n0\r\n\r\n"},
	} {
		t.Run(name, func(t *testing.T) {
			r, port := newRig(t, func(c *Config) { c.Engine = "loops" }), testenv.Port(t)
			r.deploy(1, httpSpec(port))
			asked, goOn := make(chan net.Conn), make(chan bool)
			rep := r.serveRaw(1, port, func(c net.Conn) {
				for in := bufio.NewReader(c); ; {
					if _, err := http.ReadRequest(in); err != nil {
						return
					}
					io.WriteString(c, parts[0])
					asked <- c
					<-goOn
					io.WriteString(c, parts[1])
				}
			})
			r.eventually("the next request comes the same way", func() bool { // it may use another loop, or come a second late
				c, _ := r.raw(request)
				first := <-asked
				c.Close()
				r.eventually("nothing in flight", func() bool { n, _ := r.gw.InFlight(rep.id); return n == 0 })
				goOn <- true
				c, in := r.raw(request)
				second := <-asked
				goOn <- true
				resp, err := http.ReadResponse(in, nil)
				if got := read(t, resp, err); got != "hello" && got != long {
					t.Fatalf("got %q", got)
				}
				c.Close()
				return first == second
			})
		})
	}
}

// TestNewGatewayTakesOverTheDrains kills a gateway with a request in flight to a draining replica.
// The node's next gateway must report that nothing is in flight and remove the records of deleted
// replicas.
func TestNewGatewayTakesOverTheDrains(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, httpSpec(port))
		reached, hang := make(chan bool), make(chan bool)
		defer close(hang)
		rep := r.serve(1, port, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			reached <- true
			<-hang
		}))
		r.raw("GET / HTTP/1.1\r\nHost: x\r\n\r\n")
		<-reached
		rep.drain()
		r.eventually("recorded", func() bool { return rep.record() == 1 })
		r.update(func(_ *store.Snapshot, tx *store.Tx) {
			tx.Put(&holdfast.Drain{Replica: "long-gone", Node: "n1", InFlight: 1})
			tx.Put(&holdfast.Drain{Replica: "long-gone", Node: "n2", InFlight: 1})
		})
		r.restart(engine)
		rep.drained()
		r.eventually("the stale record is removed", func() bool {
			_, mine := r.store.Snapshot().Drains.Get("long-gone/n1")
			_, other := r.store.Snapshot().Drains.Get("long-gone/n2")
			return !mine && other // another gateway's record is not ours to touch
		})
	})
}

// A short, truncated response is not forwarded. The request is retried if that is allowed.
func TestTruncatedResponseIsRetried(t *testing.T) { onEach(t, truncatedResponseIsRetried) }

func truncatedResponseIsRetried(t *testing.T, engine func(*Config)) {
	for _, method := range []string{http.MethodGet, http.MethodPost} {
		t.Run(method, func(t *testing.T) {
			r, port := newRig(t, engine), testenv.Port(t)
			r.deploy(1, httpSpec(port))
			var asked atomic.Bool
			half := r.serveRaw(1, port, func(conn net.Conn) {
				defer conn.Close()
				if _, err := http.ReadRequest(bufio.NewReader(conn)); err == nil {
					asked.Store(true)
					io.WriteString(conn, "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf")
				}
			})
			r.routed(half.id, true)
			whole := r.serve(1, port, text("all of it."))
			r.routed(whole.id, true)
			for try := 0; !asked.Load(); try++ {
				req, err := http.NewRequestWithContext(t.Context(), method, "http://"+r.addr+"/", nil)
				if err != nil {
					t.Fatal(err)
				}
				resp, err := r.client().Do(req)
				body := read(t, resp, err)
				refused := method == http.MethodPost && asked.Load() && resp.StatusCode == http.StatusBadGateway
				if body != "all of it." && !refused || try > 100 {
					t.Fatalf("try %d was answered %d %q", try, resp.StatusCode, body)
				}
			}
		})
	}
}
