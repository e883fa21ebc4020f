package gateway

import (
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/internal/session"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// withSessions returns a rig whose service has the given sessions, and the registry of owned
// sessions.
func withSessions(t *testing.T, engine func(*Config), port uint16, sessions holdfast.Sessions) (*rig, *ownership.Registry) {
	t.Helper()
	return sessionsOf(t, engine, httpSpec(port), sessions)
}

// sessionsOf is withSessions for any service.
func sessionsOf(t *testing.T, engine func(*Config), spec holdfast.Spec, sessions holdfast.Sessions) (*rig, *ownership.Registry) {
	t.Helper()
	s, err := session.New(session.Config{Loops: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	if err := s.Open(session.Service{Name: "shop/web", Passwords: []string{"secret"}}, nil); err != nil {
		t.Fatal(err)
	}
	at, err := s.Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	book, err := ownership.Open("redis://default:secret@"+at.String()+"/0", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { book.Close() })
	r := newRig(t, func(cfg *Config) {
		engine(cfg)
		cfg.SessionStore = at.String()
	})
	r.update(func(_ *store.Snapshot, tx *store.Tx) {
		tx.Put(&holdfast.Keyspace{App: "shop", Service: "web", ID: "s", Password: "secret"})
	})
	spec.Sessions = &sessions
	r.deploy(1, spec)
	return r, book
}

// echoSession responds with name and the session headers that the gateway sent.
func echoSession(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%s %s %s", name, r.Header.Get(affinity.SessionHeader), r.Header.Get(affinity.EpochHeader))
		if len(r.Header["Holdfast_session"]) > 0 {
			fmt.Fprint(w, " forged")
		}
	}
}

// cookieClient returns a client that keeps cookies.
func (r *rig) cookieClient() *http.Client {
	c := r.client()
	c.Jar, _ = cookiejar.New(nil)
	return c
}

func (r *rig) visit(c *http.Client, path string, header ...string) string {
	r.t.Helper()
	req, err := http.NewRequestWithContext(r.t.Context(), http.MethodGet, "http://"+r.addr+path, nil)
	if err != nil {
		r.t.Fatal(err)
	}
	for i := 0; i+1 < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	resp, err := c.Do(req)
	body := read(r.t, resp, err)
	if resp.StatusCode != http.StatusOK {
		return fmt.Sprintf("%d %s", resp.StatusCode, body)
	}
	return body
}

func TestOneReplicaServesASession(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		for name, c := range map[string]struct {
			by     holdfast.SessionName
			path   string
			header []string
			want   string // the session name that the replica gets; "": any
		}{
			"cookie":  {holdfast.SessionName{Cookie: "sid", Generate: true}, "/", nil, ""},
			"header":  {holdfast.SessionName{Header: "X-Room"}, "/", []string{"X-Room", "a b"}, "a b"},
			"query":   {holdfast.SessionName{Query: "room"}, "/?x=1&room=a%20b", nil, "a b"},
			"segment": {holdfast.SessionName{Segment: 2}, "/rooms/a%20b/x", nil, "a b"},
			"client":  {holdfast.SessionName{Client: true}, "/", nil, "127.0.0.1"},
		} {
			for _, mode := range []holdfast.SessionMode{holdfast.OwnedSessions, holdfast.StickySessions} {
				t.Run(name+" "+string(mode), func(t *testing.T) {
					port := testenv.Port(t)
					r, _ := withSessions(t, engine, port, holdfast.Sessions{Mode: mode, By: c.by, TTL: holdfast.Duration(time.Hour)})
					replicas := map[string]*replica{}
					for i := range 3 {
						replicas[fmt.Sprint("r", i)] = r.serve(1, port, echoSession(fmt.Sprint("r", i)))
					}
					v := r.cookieClient()
					first := strings.Fields(r.visit(v, c.path, c.header...))
					for range 10 {
						again := r.visit(v, c.path, append(c.header, affinity.SessionHeader, "forged", affinity.EpochHeader, "9", "Holdfast_Session", "forged")...)
						if strings.Fields(again)[0] != first[0] || strings.Contains(again, "forged") || !strings.Contains(again, c.want) {
							t.Fatalf("%q after %q", again, first)
						}
					}
					replicas[first[0]].drain()
					r.routed(replicas[first[0]].id, false)
					moved := strings.Fields(r.visit(v, c.path, c.header...))
					if moved[0] == first[0] {
						t.Errorf("still at %s, which is to end", moved)
					}
					if again := strings.Fields(r.visit(v, c.path, c.header...)); again[0] != moved[0] {
						t.Errorf("moved to %s, then to %s", moved[0], again[0])
					}
				})
			}
		}
	})
}

// An unverified token identifies no session, because anyone can forge one.
func TestOnlyVerifiedTokensNameSessions(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		port := testenv.Port(t)
		sessions := holdfast.Sessions{Mode: holdfast.OwnedSessions, By: holdfast.SessionName{Claim: "sub"}, TTL: holdfast.Duration(time.Hour)}
		r, _ := withSessions(t, engine, port, sessions)
		secret := r.putFile("secret", tokenSecret)
		r.deploy(1, holdfast.Spec{Sessions: &sessions, Routes: []holdfast.Route{
			{Port: port, PathPrefix: "/open"},
			{Port: port, Auth: &holdfast.Auth{JWT: &holdfast.JWTAuth{
				Issuer: "shop", Algorithms: []string{"HS256"}, Secret: &secret, Header: "Authorization", Cookie: "token",
			}}},
		}})
		r.serve(1, port, echoSession("r"))
		good := tokenFor(t, "ann", time.Hour)
		forged := good[:strings.LastIndexByte(good, '.')] + ".AAAA"
		epoch := regexp.MustCompile(`[1-9]\d*$`)
		for _, c := range []struct{ path, header, value, want string }{
			{"/", "Authorization", "Bearer " + good, "r ann EPOCH"},
			{"/", "Cookie", "token=" + good, "r ann EPOCH"},
			{"/", "Authorization", "Bearer " + forged, "401 the token is not valid: its signature is wrong\n"},
			{"/open", "Authorization", "Bearer " + forged, "r  "},
			{"/open", "Authorization", "Bearer " + good, "r  "},
		} {
			if got := r.visit(r.client(), c.path, c.header, c.value); epoch.ReplaceAllString(got, "EPOCH") != c.want {
				t.Errorf("%s with %s: %s: %q, want %q", c.path, c.header, c.value, got, c.want)
			}
		}
	})
}

func TestRequestsWithoutASessionGoAnywhere(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		port := testenv.Port(t)
		r, _ := withSessions(t, engine, port, holdfast.Sessions{
			Mode: holdfast.OwnedSessions, By: holdfast.SessionName{Query: "room"}, TTL: holdfast.Duration(time.Hour),
		})
		for i := range 3 {
			r.serve(1, port, echoSession(fmt.Sprint("r", i)))
		}
		seen := map[string]bool{}
		for range 100 {
			seen[r.visit(r.client(), "/")] = true
		}
		if len(seen) < 2 {
			t.Errorf("all went to %v", seen)
		}
		if got := r.visit(r.client(), "/?room="+strings.Repeat("x", 600)); !strings.HasPrefix(got, "400 ") {
			t.Errorf("a long name: %s", got)
		}
	})
}

// After another gateway takes a session over, the previous owner responds with 421 and the request
// goes to the new owner. Requests still waiting on the previous owner are aborted.
func TestAnotherGatewayMovesASession(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		port := testenv.Port(t)
		r, book := withSessions(t, engine, port, holdfast.Sessions{
			Mode: holdfast.OwnedSessions, By: holdfast.SessionName{Query: "room"}, TTL: holdfast.Duration(time.Hour),
		})
		in := make(chan struct{}, 1)
		byID := map[string]string{}
		for i := range 2 {
			name := fmt.Sprint("r", i)
			byID[name] = r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
				if req.URL.Path == "/hang" {
					in <- struct{}{}
					<-req.Context().Done()
					return
				}
				echoSession(name)(w, req)
			})).id
		}
		first := strings.Fields(r.visit(r.client(), "/?room=a"))
		status := make(chan int, 1)
		go func() {
			resp, err := r.client().Post("http://"+r.addr+"/hang?room=a", "", nil)
			if err != nil {
				status <- 0
				return
			}
			resp.Body.Close()
			status <- resp.StatusCode
		}()
		<-in
		var epoch int64
		if _, err := fmt.Sscan(first[2], &epoch); err != nil {
			t.Fatal(err)
		}
		other := "r0"
		if first[0] == "r0" {
			other = "r1"
		}
		claim, err := book.Claim(t.Context(), "a", byID[other], epoch)
		if err != nil || claim.Owner != byID[other] {
			t.Fatalf("%+v, %v", claim, err)
		}
		if got := <-status; got != http.StatusBadGateway {
			t.Errorf("who waited at the former owner was answered %d", got)
		}
		if got, want := r.visit(r.client(), "/?room=a"), fmt.Sprintf("%s a %d", other, claim.Epoch); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	})
}

// A request on a hung owner moves to another replica as soon as the owner is unhealthy, without
// needing another request of the session.
func TestARequestIsRescuedFromAnOwnerThatHangs(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		port := testenv.Port(t)
		r, _ := withSessions(t, engine, port, holdfast.Sessions{
			Mode: holdfast.OwnedSessions, By: holdfast.SessionName{Query: "room"}, TTL: holdfast.Duration(time.Hour),
		})
		in := make(chan string, 2)
		var hung atomic.Value // the epoch of the first request
		replicas := map[string]*replica{}
		for i := range 2 {
			name := fmt.Sprint("r", i)
			replicas[name] = r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
				hangs := hung.CompareAndSwap(nil, req.Header.Get(affinity.EpochHeader))
				in <- name
				if hangs {
					<-req.Context().Done()
					return
				}
				echoSession(name)(w, req)
			}))
		}
		answer := make(chan string, 1)
		go func() { answer <- r.visit(r.client(), "/?room=a") }()
		first := <-in
		replicas[first].status(holdfast.Running, false)
		if got, next := <-answer, <-in; !strings.HasPrefix(got, next+" a ") || got <= next+" a "+hung.Load().(string) || next == first {
			t.Errorf("answered %q, by %s after %s", got, next, first)
		}
	})
}

// A replica that saves sessions after responding is not stopped until it has released them, even if
// the next release has no handover timeout.
func TestDrainingOwnerSavesSessionsFirst(t *testing.T) {
	port := testenv.Port(t)
	r, book := withSessions(t, func(*Config) {}, port, holdfast.Sessions{
		Mode: holdfast.OwnedSessions, By: holdfast.SessionName{Query: "room"}, TTL: holdfast.Duration(time.Hour), HandOver: holdfast.Duration(time.Hour),
	})
	owner := r.serve(1, port, echoSession("r"))
	var epoch int64
	if _, err := fmt.Sscanf(r.visit(r.client(), "/?room=a"), "r a %d", &epoch); err != nil {
		t.Fatal(err)
	}
	next := httpSpec(port)
	next.Sessions = &holdfast.Sessions{Mode: holdfast.OwnedSessions, By: holdfast.SessionName{Query: "room"}, TTL: holdfast.Duration(time.Hour)}
	r.deploy(2, next)
	owner.drain()
	r.eventually("a record that it is not done", func() bool { return owner.record() == 1 })
	if err := book.Release(t.Context(), "a", owner.id, epoch); err != nil {
		t.Fatal(err)
	}
	owner.drained()
}

func TestSealedSessionsTravelWithTheClient(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		port := testenv.Port(t)
		r, _ := withSessions(t, engine, port, holdfast.Sessions{Mode: holdfast.SealedSessions, TTL: holdfast.Duration(time.Hour)})
		for i := range 3 {
			r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
				if req.URL.Query().Has("seal") {
					w.Header().Set(affinity.SealHeader, req.URL.Query().Get("seal"))
				}
				fmt.Fprintf(w, "r%d [%s]", i, req.Header.Get(affinity.SealedHeader))
			}))
		}
		v := r.cookieClient()
		r.visit(v, "/?seal="+url.QueryEscape("cart: tea; £"))
		at, _ := url.Parse("http://" + r.addr)
		cookie := v.Jar.Cookies(at)[0]
		if strings.Contains(cookie.Value, "tea") {
			t.Errorf("the cookie can be read: %s", cookie.Value)
		}
		seen := map[string]bool{}
		for range 100 {
			got := r.visit(v, "/", affinity.SealedHeader, "forged")
			if seen[got] = true; !strings.HasSuffix(got, "[cart: tea; £]") {
				t.Fatalf("opened %q", got)
			}
		}
		if len(seen) < 2 {
			t.Errorf("all went to %v", seen)
		}
		for _, bad := range []string{"", "x", cookie.Value[:len(cookie.Value)-2], "1" + cookie.Value, strings.Replace(cookie.Value, ".", ".A", 1)} {
			if got := r.visit(r.client(), "/", "Cookie", cookie.Name+"="+bad); !strings.HasSuffix(got, "[]") {
				t.Errorf("cookie %q was opened: %q", bad, got)
			}
		}
		if got := r.visit(v, "/?seal="+strings.Repeat("x", 5000)); !strings.HasPrefix(got, "502 ") {
			t.Errorf("too long to be sealed: %s", got)
		}
		r.visit(v, "/?seal=")
		if got := r.visit(v, "/"); !strings.HasSuffix(got, "[]") || len(v.Jar.Cookies(at)) != 0 {
			t.Errorf("after it was taken away: %q", got)
		}
	})
}

// After a planned move, in-flight requests finish on the old owner and new ones go to the new
// owner.
func TestAMoveBreaksNoRequest(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		port := testenv.Port(t)
		r, book := withSessions(t, engine, port, holdfast.Sessions{
			Mode: holdfast.OwnedSessions, By: holdfast.SessionName{Query: "room"}, TTL: holdfast.Duration(time.Hour),
		})
		in, out := make(chan struct{}, 9), make(chan struct{})
		byID := map[string]string{}
		for i := range 2 {
			name := fmt.Sprint("r", i)
			byID[name] = r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
				if req.URL.Path == "/slow" {
					in <- struct{}{}
					select {
					case <-out:
					case <-req.Context().Done():
					}
				}
				echoSession(name)(w, req)
			})).id
		}
		first := strings.Fields(r.visit(r.client(), "/?room=a"))
		answered := make(chan string)
		go func() { answered <- r.visit(r.client(), "/slow?room=a") }()
		<-in
		other := "r0"
		if first[0] == "r0" {
			other = "r1"
		}
		moved, err := book.Move(t.Context(), "a", byID[other], 0)
		if err != nil || moved.Owner != byID[other] {
			t.Fatalf("%+v, %v", moved, err)
		}
		want := fmt.Sprintf("%s a %d", other, moved.Epoch)
		r.eventually("requests go to the new owner", func() bool { return r.visit(r.client(), "/?room=a") == want })
		close(out)
		if got := <-answered; got != strings.Join(first, " ") {
			t.Errorf("who was in flight was answered %q, want %q", got, strings.Join(first, " "))
		}
	})
}

// A POST is sent again, with its body, after a replica responds that it does not own the session.
func TestMisdirectedPostIsResent(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		port := testenv.Port(t)
		r, _ := withSessions(t, engine, port, holdfast.Sessions{
			Mode: holdfast.OwnedSessions, By: holdfast.SessionName{Query: "room"}, TTL: holdfast.Duration(time.Hour),
		})
		var refusal sync.Once
		r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			body, _ := io.ReadAll(req.Body)
			refusal.Do(func() { w.WriteHeader(http.StatusMisdirectedRequest) })
			w.Write(body)
		}))
		resp, err := r.client().Post("http://"+r.addr+"/?room=a", "", strings.NewReader("hello"))
		if body := read(t, resp, err); resp.StatusCode != http.StatusOK || body != "hello" {
			t.Errorf("%d %q", resp.StatusCode, body)
		}
	})
}
