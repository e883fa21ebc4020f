package ownership_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/internal/session"
	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/test/testenv"
)

// stores runs a test on the session store and on a real Redis.
func stores(t *testing.T, f func(t *testing.T, b *ownership.Registry)) {
	t.Run("session store", func(t *testing.T) { f(t, open(t, serve(t))) })
	t.Run("redis", func(t *testing.T) { f(t, open(t, redis(t))) })
}

func open(t testing.TB, url string) *ownership.Registry {
	t.Helper()
	b, err := ownership.Open(url, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b
}

func serve(t testing.TB) string { return limited(t, keyspace.Limits{}) }

func limited(t testing.TB, limits keyspace.Limits) string {
	t.Helper()
	s, err := session.New(session.Config{Loops: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	if err := s.Open(session.Service{Name: "app", Passwords: []string{"secret"}, Limits: limits}, nil); err != nil {
		t.Fatal(err)
	}
	at, err := s.Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return "redis://default:secret@" + at.String() + "/0"
}

func redis(t *testing.T) string {
	t.Helper()
	path := testenv.Program(t, "redis-server")
	socket := t.TempDir() + "/redis.sock"
	cmd := exec.CommandContext(t.Context(), path, "--port", "0", "--unixsocket", socket, "--save", "", "--dir", t.TempDir())
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	deadline := time.After(10 * time.Second)
	for tick := time.NewTicker(10 * time.Millisecond); ; {
		if c, err := net.Dial("unix", socket); err == nil {
			c.Close()
			return "unix://" + socket
		}
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatal("redis-server does not start")
		}
	}
}

type book struct {
	*testing.T
	*ownership.Registry
}

func (b book) claims(session, who string, over int64, want string) ownership.Claim {
	b.Helper()
	c, err := b.Claim(b.Context(), session, who, over)
	if err != nil || c.Owner != want {
		b.Fatalf("%s claims %s over %d: %+v, %v; want it %s's", who, session, over, c, err, want)
	}
	return c
}

func (b book) want(what string, got, want error) {
	b.Helper()
	if !errors.Is(got, want) || (got == nil) != (want == nil) {
		b.Errorf("%s: %v, want %v", what, got, want)
	}
}

func TestOneOwnerAtATime(t *testing.T) {
	stores(t, func(t *testing.T, of *ownership.Registry) {
		ctx, b := t.Context(), book{t, of}
		a := b.claims("cart", "a", 0, "a")
		b.want("save", b.Save(ctx, "cart", "a", a.Epoch, []byte("tea\x00\xff")), nil)
		if again := b.claims("cart", "a", 0, "a"); again.Epoch != a.Epoch || string(again.State) != "tea\x00\xff" {
			t.Errorf("claimed again: %+v", again)
		}
		if c := b.claims("cart", "b", 0, "a"); c.Epoch != a.Epoch || len(c.State) > 0 {
			t.Errorf("claimed by another: %+v", c)
		}
		b.claims("cart", "b", a.Epoch+1, "a")
		second := b.claims("cart", "b", a.Epoch, "b")
		if second.Epoch <= a.Epoch || string(second.State) != "tea\x00\xff" {
			t.Errorf("taken over: %+v", second)
		}
		b.want("save of the former owner", b.Save(ctx, "cart", "a", a.Epoch, []byte("old")), ownership.ErrStale)
		b.want("save with the former epoch", b.Save(ctx, "cart", "b", a.Epoch, []byte("old")), ownership.ErrStale)
		b.want("release of the former owner", b.Release(ctx, "cart", "a", a.Epoch), ownership.ErrStale)
		b.want("end of the former owner", b.End(ctx, "cart", "a", a.Epoch), ownership.ErrStale)
		b.want("save", b.Save(ctx, "cart", "b", second.Epoch, []byte("milk")), nil)
		b.want("release", b.Release(ctx, "cart", "b", second.Epoch), nil)
		b.want("release, sent again", b.Release(ctx, "cart", "b", second.Epoch), nil)
		b.want("save after release", b.Save(ctx, "cart", "b", second.Epoch, []byte("old")), ownership.ErrStale)
		third := b.claims("cart", "a", 0, "a")
		if third.Epoch <= second.Epoch || string(third.State) != "milk" {
			t.Errorf("claimed after release: %+v", third)
		}
		b.want("end", b.End(ctx, "cart", "a", third.Epoch), nil)
		if c, err := b.Lookup(ctx, "cart"); err != nil || c.Owner != "" || len(c.State) > 0 {
			t.Errorf("after its end: %+v, %v", c, err)
		}
		if c := b.claims("cart", "b", 0, "b"); c.Epoch <= third.Epoch || len(c.State) > 0 {
			t.Errorf("a new one of the name: %+v", c)
		}
		b.want("no name", b.Save(ctx, "", "a", 1, nil), ownership.ErrName)
		b.want("a long name", b.Save(ctx, strings.Repeat("x", ownership.MaxName+1), "a", 1, nil), ownership.ErrName)
		b.want("a long state", b.Save(ctx, "x", "a", 1, make([]byte, ownership.MaxState+1)), ownership.ErrState)
	})
}

// A full store refuses new sessions and growth. Existing sessions can still be saved, taken over,
// moved and released.
func TestAFullStore(t *testing.T) {
	for _, limits := range []keyspace.Limits{{Keys: 8}, {Bytes: 4000}} {
		t.Run(fmt.Sprintf("%+v", limits), func(t *testing.T) {
			b := open(t, limited(t, limits))
			full := func() {
				n := 0
				for ; n < 100; n++ {
					if _, err := b.Claim(t.Context(), fmt.Sprint("filling ", n), "a", 0); err != nil {
						break
					}
				}
				if n == 100 {
					t.Error("it was never full")
				}
			}
			whenFull(t, b, full)
		})
	}
	t.Run("redis", func(t *testing.T) {
		url := redis(t)
		whenFull(t, open(t, url), func() {
			opt, err := goredis.ParseURL(url)
			if err != nil {
				t.Fatal(err)
			}
			c := goredis.NewClient(opt)
			defer c.Close()
			if err := c.ConfigSet(t.Context(), "maxmemory", "1").Err(); err != nil {
				t.Fatal(err)
			}
		})
	})
}

func whenFull(t *testing.T, of *ownership.Registry, full func()) {
	ctx, b := t.Context(), book{t, of}
	a := b.claims("cart", "a", 0, "a")
	b.want("save", b.Save(ctx, "cart", "a", a.Epoch, []byte("tea")), nil)
	full()
	if _, err := b.Claim(ctx, "another", "a", 0); err == nil {
		t.Error("a new session was taken")
	}
	if c, err := b.Lookup(ctx, "another"); err != nil || c.Owner != "" {
		t.Errorf("one that was refused is %+v, %v", c, err)
	}
	b.want("save", b.Save(ctx, "cart", "a", a.Epoch, []byte("gin")), nil)
	second := b.claims("cart", "b", a.Epoch, "b")
	b.want("release", b.Release(ctx, "cart", "b", second.Epoch), nil)
	third := b.claims("cart", "a", 0, "a")
	moved, err := b.Move(ctx, "cart", "b", 0)
	if err != nil || moved.Owner != "b" || moved.Epoch <= third.Epoch || string(moved.State) != "gin" {
		t.Errorf("moved: %+v, %v", moved, err)
	}
	if names, err := b.List(ctx, "b"); err != nil || !slices.Equal(names, []string{"cart"}) {
		t.Errorf("b has %q, %v", names, err)
	}
}

// A session claimed for one request has a short TTL until it is used again or saved.
func TestInitialTTL(t *testing.T) {
	stores(t, func(t *testing.T, of *ownership.Registry) {
		b := book{t, of}
		lives := func(name string, long bool) {
			t.Helper()
			s, _, err := b.Session(t.Context(), name)
			if left := time.Until(s.Expires); err != nil || left > time.Hour || (left > ownership.InitialTTL) != long {
				t.Errorf("%s lives for another %s, %v", name, left, err)
			}
		}
		for _, name := range []string{"once", "again", "saved"} {
			if c := b.claims(name, "a", 0, "a"); !c.New {
				t.Errorf("%+v is not new", c)
			}
			lives(name, false)
		}
		if c := b.claims("again", "a", 0, "a"); c.New {
			t.Errorf("%+v is new", c)
		}
		lives("again", true)
		c, err := b.Lookup(t.Context(), "saved")
		b.want("look", err, nil)
		b.want("save", b.Save(t.Context(), "saved", "a", c.Epoch, []byte("tea")), nil)
		lives("saved", true)
		w := httptest.NewRecorder()
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/v1/sessions/once/claim", nil)
		r.Header.Set("Authorization", "Bearer "+ownership.Token("secret", "a"))
		if endpoint(of, nil).ServeHTTP(w, r); w.Code != http.StatusOK {
			t.Errorf("a replica claims its session: %d", w.Code)
		}
		lives("once", false)
	})
}

func TestLists(t *testing.T) {
	stores(t, func(t *testing.T, of *ownership.Registry) {
		b := book{t, of}
		for i := range 5 {
			b.claims(fmt.Sprint("s", i), "a", 0, "a")
		}
		moved := b.claims("s2", "b", b.claims("s2", "a", 0, "a").Epoch, "b")
		names, err := b.List(t.Context(), "a")
		if slices.Sort(names); err != nil || !slices.Equal(names, []string{"s0", "s1", "s3", "s4"}) {
			t.Errorf("a has %v, %v", names, err)
		}
		owners, err := of.Owners(t.Context(), []string{"s2", "none", "s0"})
		if err != nil || len(owners) != 3 {
			t.Fatalf("%+v, %v", owners, err)
		}
		for i, want := range []string{"b", "", "a"} {
			if owners[i].Owner != want || (owners[i].Epoch == 0) != (want == "") {
				t.Errorf("%+v, want %q", owners[i], want)
			}
		}
		b.want("release", b.Release(t.Context(), "s2", "b", moved.Epoch), nil)
		if n, err := b.Total(t.Context()); err != nil || n != 5 {
			t.Errorf("%d in all, %v; want 5", n, err)
		}
		for who, want := range map[string]int64{"a": 4, "b": 0} {
			if n, err := b.Count(t.Context(), who); err != nil || n != want {
				t.Errorf("%s has %d, %v; want %d", who, n, err, want)
			}
		}
	})
}

func TestWatchReportsEachChange(t *testing.T) {
	stores(t, func(t *testing.T, of *ownership.Registry) {
		b, began, changes := book{t, of}, make(chan struct{}), make(chan ownership.Change, 10)
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() {
			ended <- of.Watch(ctx, func() { close(began) }, func(c ownership.Change) { changes <- c })
		}()
		<-began
		first := b.claims("the cart", "a", 0, "a")
		b.claims("the cart", "a", 0, "a")
		second := b.claims("the cart", "b", first.Epoch, "b")
		b.want("release", b.Release(t.Context(), "the cart", "b", second.Epoch), nil)
		for _, want := range []ownership.Change{
			{Session: "the cart", Owner: "a", Epoch: first.Epoch},
			{Session: "the cart", Owner: "b", Epoch: second.Epoch},
			{Session: "the cart", Epoch: second.Epoch},
		} {
			if got := <-changes; got != want {
				t.Errorf("told %+v, want %+v", got, want)
			}
		}
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("the watch ended with %v", err)
		}
	})
}

// endpoint serves the replicas of one service, whose secret is "secret".
func endpoint(b *ownership.Registry, ending <-chan struct{}) http.Handler {
	return ownership.Endpoint(func(token string) (ownership.Holder, bool) {
		id, _, err := ownership.SplitToken(token)
		if err != nil || !ownership.CheckToken("secret", token) {
			return ownership.Holder{}, false
		}
		return ownership.Holder{Replica: id, Registry: b, Ending: ending}, true
	})
}

func TestEndpoint(t *testing.T) {
	b := open(t, serve(t))
	ending := make(chan struct{})
	srv := httptest.NewServer(endpoint(b, ending))
	defer srv.Close()
	ask := func(token, method, path, epoch, body string) (*http.Response, string) {
		t.Helper()
		req, err := http.NewRequestWithContext(t.Context(), method, srv.URL+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Authorization", "Bearer "+token)
		req.Header.Set("Holdfast-Epoch", epoch)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return resp, string(text)
	}
	a, other := ownership.Token("secret", "r.1"), ownership.Token("secret", "r.2")
	resp, _ := ask(a, "POST", "/v1/sessions/a%2Fb/claim", "", "")
	epoch := resp.Header.Get("Holdfast-Epoch")
	for _, c := range []struct {
		token, method, path, epoch, body string
		status                           int
		want                             string
	}{
		{"", "GET", "/v1/sessions", "", "", 401, ""},
		{ownership.Token("another service's", "r.1"), "GET", "/v1/sessions", "", "", 401, ""},
		{a[:len(a)-1], "PUT", "/v1/sessions/a%2Fb", epoch, "x", 401, ""},
		{"r.1.", "GET", "/v1/sessions", "", "", 401, ""},
		{a, "PUT", "/v1/sessions/a%2Fb", epoch, "saved", 204, ""},
		{a, "GET", "/v1/sessions/a%2Fb", "", "", 200, "saved"},
		{a, "GET", "/v1/sessions", "", "", 200, `["a/b"]` + "\n"},
		{other, "GET", "/v1/sessions", "", "", 200, "[]\n"},
		{other, "GET", "/v1/sessions/a%2Fb", "", "", 409, ""},
		{other, "POST", "/v1/sessions/a%2Fb/claim", "", "", 409, ""},
		{other, "PUT", "/v1/sessions/a%2Fb", epoch, "x", 409, ""},
		{a, "PUT", "/v1/sessions/a%2Fb", "", "x", 400, ""},
		{a, "PUT", "/v1/sessions/a%2Fb", "-", "x", 400, ""},
		{a, "PUT", "/v1/sessions/" + strings.Repeat("x", 600), "1", "x", 400, ""},
		{a, "PUT", "/v1/sessions/a%2Fb", epoch, strings.Repeat("x", ownership.MaxState+1), 413, ""},
		{a, "POST", "/v1/sessions/a%2Fb/release", epoch, "", 204, ""},
		{other, "POST", "/v1/sessions/a%2Fb/claim", "", "", 200, "saved"},
		{a, "DELETE", "/v1/sessions/a%2Fb", epoch, "", 409, ""},
		{a, "GET", "/v2", "", "", 404, ""},
	} {
		resp, text := ask(c.token, c.method, c.path, c.epoch, c.body)
		if resp.StatusCode != c.status || c.want != "" && text != c.want {
			t.Errorf("%s %.40s: %d %q, want %d %q", c.method, c.path, resp.StatusCode, text, c.status, c.want)
		}
	}
	close(ending)
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, srv.URL+"/v1/watch", nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+other)
	resp, err = http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	var told []byte
	for buf := make([]byte, 256); !strings.Contains(string(told), "end") || !strings.Contains(string(told), "a/b"); {
		n, err := resp.Body.Read(buf)
		if told = append(told, buf[:n]...); err != nil {
			t.Fatalf("watch told %s, %v", told, err)
		}
	}
}

func FuzzToken(f *testing.F) {
	f.Add(ownership.Token("secret", "a"))
	f.Add("a.b")
	f.Fuzz(func(t *testing.T, token string) {
		id, _, err := ownership.SplitToken(token)
		if ownership.CheckToken("secret", token) != (err == nil && token == ownership.Token("secret", id)) {
			t.Errorf("token %q", token)
		}
	})
}

// No request from a non-owner may change a session, and failures must be reported as client errors.
func FuzzEndpoint(f *testing.F) {
	b := open(f, serve(f))
	c, err := b.Claim(f.Context(), "a", "r.1", 0)
	if err != nil {
		f.Fatal(err)
	}
	if err := b.Save(f.Context(), "a", "r.1", c.Epoch, []byte("saved")); err != nil {
		f.Fatal(err)
	}
	serving := endpoint(b, nil)
	other := ownership.Token("secret", "r.2")
	f.Add("PUT", "/v1/sessions/a", other, "1", "x")
	f.Add("POST", "/v1/sessions/%61/claim", other, "", "")
	f.Add("POST", "/v1/sessions/a/release", other, "1", "")
	f.Add("DELETE", "/v1/sessions//../sessions/a", other, "1", "")
	f.Add("GET", "/v1/sessions/a", "r.1.00", "-1", "")
	f.Add("POST", "/v1/sessions/a\x00b/claim", ownership.Token("another", "r.1"), "9223372036854775808", "")
	f.Fuzz(func(t *testing.T, method, path, token, epoch, body string) {
		r, err := http.NewRequestWithContext(t.Context(), method, "http://node"+path, strings.NewReader(body))
		if err != nil || token == ownership.Token("secret", "r.1") || strings.Contains(r.URL.Path, "watch") {
			return // skip invalid requests, the owner's, and those that never end
		}
		r.Header.Set("Authorization", "Bearer "+token)
		r.Header.Set("Holdfast-Epoch", epoch)
		w := httptest.NewRecorder()
		serving.ServeHTTP(w, r)
		if w.Code >= 500 {
			t.Errorf("%s %q: %d %s", method, path, w.Code, w.Body)
		}
		now, err := b.Lookup(t.Context(), "a")
		if err != nil || now.Owner != "r.1" || now.Epoch != c.Epoch || string(now.State) != "saved" {
			t.Errorf("after %s %q with epoch %q the session is %+v, %v", method, path, epoch, now, err)
		}
	})
}

func TestEpochsGrowAfterDataLoss(t *testing.T) {
	for name, url := range map[string]string{"session store": serve(t), "redis": redis(t)} {
		t.Run(name, func(t *testing.T) {
			opt, err := goredis.ParseURL(url)
			if err != nil {
				t.Fatal(err)
			}
			ctx, b, client := t.Context(), book{t, open(t, url)}, goredis.NewClient(opt)
			defer client.Close()
			last := b.claims("lobby", "a", 0, "a").Epoch
			for _, counter := range []int64{0, last, last + time.Hour.Microseconds()} { // counter lost, restored from a backup, or ahead of the clock
				b.want("flush", client.FlushAll(ctx).Err(), nil)
				if counter != 0 {
					b.want("set the counter", client.Set(ctx, "holdfast:epoch", counter, 0).Err(), nil)
				}
				next := b.claims("lobby", "a", 0, "a").Epoch
				if next <= max(last, counter) {
					t.Errorf("epoch %d after %d, with the counter at %d", next, last, counter)
				}
				b.want("save from before the loss", b.Save(ctx, "lobby", "a", last, nil), ownership.ErrStale)
				b.want("save", b.Save(ctx, "lobby", "a", next, nil), nil)
				last = next
			}
		})
	}
}
