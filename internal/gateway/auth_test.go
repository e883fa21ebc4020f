package gateway

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

const tokenSecret = "0123456789abcdef0123456789abcdef"

// tokenFor returns a token for a user of the shop.
func tokenFor(t testing.TB, user string, lives time.Duration) string {
	t.Helper()
	s, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.HS256, Key: []byte(tokenSecret)}, nil)
	if err != nil {
		t.Fatal(err)
	}
	text, err := jwt.Signed(s).Claims(jwt.Claims{
		Issuer: "shop", Subject: user, Audience: jwt.Audience{"web"}, Expiry: jwt.NewNumericDate(time.Now().Add(lives)),
	}).Serialize()
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// echoIdentity responds with the client identity that the replica saw.
var echoIdentity = http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
	fmt.Fprintf(w, "user=%s name=%s underscore=%s key=%s", strings.Join(req.Header["X-User"], "|"), req.Header.Get("X-Forwarded-User"),
		strings.Join(req.Header["X_user"], "|"), req.Header.Get("X-Api-Key"))
})

func TestTokensAndKeys(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		secret, keys := r.putFile("secret", tokenSecret+"\n"), r.putFile("keys", "robot:{SHA256}"+sha256Of("long and random")+"\n")
		r.deploy(1, holdfast.Spec{Routes: []holdfast.Route{{Port: port, Host: "a.test", Auth: &holdfast.Auth{
			JWT: &holdfast.JWTAuth{
				Issuer: "shop", Audience: []string{"web"}, Algorithms: []string{"HS256"}, Secret: &secret, Header: "Authorization",
				Cookie: "token", Query: "token", Claims: []holdfast.ClaimHeader{{Claim: "sub", Header: "X-User"}},
			},
			APIKeys: &holdfast.APIKeyAuth{Keys: keys, Header: "X-Api-Key"},
		}}}})
		r.serve(1, port, echoIdentity)
		token := tokenFor(t, "ann", time.Hour)
		for _, c := range []struct {
			name, line, header string
			status             int
			want               string
		}{
			{"bearer", "GET /", "Authorization: Bearer " + token, 200, "user=ann name= underscore= key="},
			{"bearer again", "GET /", "Authorization: bearer  " + token, 200, "user=ann"},
			{"cookie", "GET /", "Cookie: a=b; token=" + token, 200, "user=ann"},
			{"query", "GET /?token=" + token, "", 200, "user=ann"},
			{"a name of one's own", "GET /", "X-User: root\r\nX_User: root\r\nX-Forwarded-User: root\r\nAuthorization: Bearer " + token, 200, "user=ann name= underscore= "},
			{"key", "GET /", "X-User: root\r\nX-Api-Key: long and random", 200, "user= name=robot underscore= key="},
			{"wrong key", "GET /", "X-Api-Key: x", 401, "unknown API key"},
			{"wrong key and a token", "GET /", "X-Api-Key: x\r\nAuthorization: Bearer " + token, 401, "unknown API key"},
			{"nothing", "GET /", "", 401, "a token or API key is required"},
			{"another scheme", "GET /", "Authorization: Basic YTpi", 401, "a token or API key is required"},
			{"expired", "GET /", "Authorization: Bearer " + tokenFor(t, "ann", -time.Hour), 401, "has expired"},
			{"changed", "GET /", "Authorization: Bearer " + token[:len(token)-4] + "AAAA", 401, "signature"},
			{"two", "GET /", "Authorization: Bearer " + token + "\r\nAuthorization: Bearer " + token, 400, "more than one"},
			{"two in the query", "GET /?token=a&token=b", "", 400, "more than one"},
		} {
			var header []string
			if c.header != "" {
				header = []string{c.header}
			}
			resp, body := r.ask(c.line, header...)
			if resp.StatusCode != c.status || !strings.Contains(body, c.want) {
				t.Errorf("%s: %d %q, want %d %q", c.name, resp.StatusCode, body, c.status, c.want)
			}
			challenge := resp.Header.Get("WWW-Authenticate")
			if (c.status >= 400) != strings.HasPrefix(challenge, `Bearer realm="a.test"`) ||
				strings.Contains(challenge, "invalid_token") != (c.name == "expired" || c.name == "changed") {
				t.Errorf("%s: WWW-Authenticate: %q", c.name, challenge)
			}
		}
	})
}

func TestTokensWhileIssuerIsDown(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		down := httptest.NewServer(http.NotFoundHandler())
		down.Close()
		r := filtered(t, engine, holdfast.Route{Auth: &holdfast.Auth{JWT: &holdfast.JWTAuth{
			Issuer: "shop", Algorithms: []string{"ES256"}, URL: down.URL,
		}}}, nil)
		const token = "eyJhbGciOiJFUzI1NiJ9.e30." + "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
		resp, body := r.ask("GET /", "Authorization: Bearer "+token)
		if resp.StatusCode != 503 || resp.Header.Get("Retry-After") == "" {
			t.Errorf("got %d %q", resp.StatusCode, body)
		}
	})
}

func TestForwardAuth(t *testing.T) {
	decide := func(w http.ResponseWriter, req *http.Request) {
		body, _ := io.ReadAll(req.Body)
		if len(body) > 0 || req.Header.Get("Content-Length") != "" || req.Header.Get("X-Forwarded-Method") != "POST" ||
			req.Header.Get("X-Forwarded-Uri") != "/x?y=1" || req.Header.Get("X-Forwarded-Host") != "a.test" || req.Method != "GET" {
			w.WriteHeader(http.StatusTeapot)
			fmt.Fprintf(w, "%s %v %q", req.Method, req.Header, body)
			return
		}
		switch req.Header.Get("Cookie") {
		case "in=1":
			w.Header().Set("X-User", "ann")
			w.WriteHeader(http.StatusNoContent)
		case "in=2":
			w.WriteHeader(http.StatusOK)
		default:
			http.Redirect(w, req, "https://login.test/", http.StatusFound)
		}
	}
	asks := func(f holdfast.ForwardAuth) holdfast.Route {
		f.Headers, f.Timeout = []string{"x-user"}, holdfast.Duration(10*time.Second)
		return holdfast.Route{Auth: &holdfast.Auth{Forward: &f}}
	}
	check := func(t *testing.T, r *rig) {
		for _, c := range []struct {
			cookie, want string
			status       int
		}{
			{"in=1", "user=ann", 200},
			{"in=2", "user= ", 200},
			{"out=1", "", 302},
		} {
			resp, body := r.ask("POST /x?y=1", "Content-Length: 0", "X-User: root", "X-Forwarded-Uri: /other", "Cookie: "+c.cookie)
			if resp.StatusCode != c.status || !strings.Contains(body, c.want) {
				t.Errorf("%s: %d %q", c.cookie, resp.StatusCode, body)
			}
			if c.status == 302 && resp.Header.Get("Location") != "https://login.test/" {
				t.Errorf("sent to %q", resp.Header.Get("Location"))
			}
		}
	}
	onEach(t, func(t *testing.T, engine func(*Config)) {
		outside := httptest.NewServer(http.HandlerFunc(decide))
		t.Cleanup(outside.Close)
		r := filtered(t, engine, asks(holdfast.ForwardAuth{URL: outside.URL + "/auth"}), echoIdentity)
		check(t, r)
		outside.Close()
		if resp, body := r.ask("GET /"); resp.StatusCode != 503 || resp.Header.Get("Retry-After") == "" {
			t.Errorf("nobody decides: %d %q", resp.StatusCode, body)
		}
	})
	onEach(t, func(t *testing.T, engine func(*Config)) {
		port := testenv.Port(t)
		r := newRig(t, engine)
		r.putService("door", port, http.HandlerFunc(decide))
		route := asks(holdfast.ForwardAuth{Service: "door", Port: port, Path: "/auth"})
		route.Port = port
		r.deploy(1, holdfast.Spec{Routes: []holdfast.Route{route}})
		r.serve(1, port, echoIdentity)
		check(t, r)
	})
}

// Requests that wait for an auth decision have the same limits and fair queueing as those that wait
// for a replica.
func TestPendingAuthIsLimited(t *testing.T) { onEach(t, pendingAuthIsLimited) }

func pendingAuthIsLimited(t *testing.T, engine func(*Config)) {
	asked, decide := make(chan struct{}, 10), make(chan struct{})
	door := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		asked <- struct{}{}
		select {
		case <-decide:
		case <-req.Context().Done():
		}
	}))
	t.Cleanup(door.Close)
	r := filtered(t, func(c *Config) { engine(c); c.Hold.HoldMax = 2 }, holdfast.Route{
		Auth: &holdfast.Auth{Forward: &holdfast.ForwardAuth{URL: door.URL, Timeout: holdfast.Duration(time.Minute)}},
	}, nil)
	answers := make(chan int, 10)
	get := func(from string) {
		client := r.client()
		client.Transport.(*http.Transport).DialContext = (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).DialContext
		resp, err := client.Get("http://" + r.addr + "/")
		if err != nil {
			t.Error(err)
			answers <- 0
			return
		}
		resp.Body.Close()
		if refused := resp.StatusCode == http.StatusServiceUnavailable; refused != (resp.Header.Get("Retry-After") != "") {
			t.Errorf("%d with Retry-After %q", resp.StatusCode, resp.Header.Get("Retry-After"))
		}
		answers <- resp.StatusCode
	}
	expect := func(what string, want int) {
		t.Helper()
		if got := <-answers; got != want {
			t.Errorf("%s: %d, want %d", what, got, want)
		}
	}
	for range 2 {
		go get("127.0.0.1")
		<-asked
	}
	go get("127.0.0.1")
	expect("one more of the same client", http.StatusServiceUnavailable)
	go get("127.0.0.2")
	<-asked
	expect("the last of those that another client's took the place of", http.StatusServiceUnavailable)
	close(decide)
	expect("decided", http.StatusOK)
	expect("decided", http.StatusOK)
}

// Keys published by another service of the app are fetched from its replicas, without using the
// machine's DNS.
func TestKeysFetchedFromService(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		r.putService("idp", port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			if req.URL.Path != "/keys" || req.Host != "idp" {
				w.WriteHeader(http.StatusTeapot)
			}
			json.NewEncoder(w).Encode(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: key.Public(), KeyID: "1", Algorithm: "ES256", Use: "sig"}}})
		}))
		r.deploy(1, holdfast.Spec{Routes: []holdfast.Route{{Port: port, Auth: &holdfast.Auth{JWT: &holdfast.JWTAuth{
			Issuer: "shop", Algorithms: []string{"ES256"}, URL: "http://idp/keys", Service: "idp", Port: port, Header: "Authorization",
			Claims: []holdfast.ClaimHeader{{Claim: "sub", Header: "X-User"}},
		}}}}})
		r.serve(1, port, echoIdentity)
		s, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: jose.JSONWebKey{Key: key, KeyID: "1"}}, nil)
		if err != nil {
			t.Fatal(err)
		}
		token, err := jwt.Signed(s).Claims(jwt.Claims{Issuer: "shop", Subject: "ann", Expiry: jwt.NewNumericDate(time.Now().Add(time.Hour))}).Serialize()
		if err != nil {
			t.Fatal(err)
		}
		if resp, body := r.ask("GET /", "Authorization: Bearer "+token); resp.StatusCode != 200 || !strings.Contains(body, "user=ann") {
			t.Errorf("%d %q", resp.StatusCode, body)
		}
	})
}

// putService adds a service with one ready replica to the app.
func (r *rig) putService(name string, port uint16, h http.Handler) {
	r.t.Helper()
	ip := nextIP()
	serveHTTP(r.t, netip.AddrPortFrom(ip, port), h)
	spec := holdfast.Spec{Name: name, Mode: holdfast.Replicated, Replicas: 1, Networks: []holdfast.Attachment{{Network: "default"}}}
	r.update(func(_ *store.Snapshot, tx *store.Tx) {
		tx.Put(&holdfast.Release{App: "shop", Service: name, Number: 1, Spec: spec})
		tx.Put(&holdfast.Service{App: "shop", Name: name, Release: 1, Last: 1})
		tx.Put(&holdfast.Replica{
			ID: "shop-" + name + "-1", App: "shop", Service: name, Release: 1, Slot: 1, Node: "n1", Desired: holdfast.Run,
			Addresses: map[string]netip.Addr{"default": ip},
		})
		tx.Put(&holdfast.Status{ID: "shop-" + name + "-1", Node: "n1", State: holdfast.Running, Ready: true})
	})
}

// bcrypt hashes are rejected for API keys: bcrypt is too slow to run on every request.
func TestBcryptAPIKeysAreRejected(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		keys := r.putFile("keys", "robot:"+bcryptOf(t, "x"))
		r.deploy(1, holdfast.Spec{Routes: []holdfast.Route{{Port: port, Auth: &holdfast.Auth{
			APIKeys: &holdfast.APIKeyAuth{Keys: keys, Header: "X-Api-Key"},
		}}}})
		r.serve(1, port, echoIdentity)
		if resp, _ := r.ask("GET /", "X-Api-Key: x"); resp.StatusCode != 503 {
			t.Errorf("got %d", resp.StatusCode)
		}
		if bytes.Contains(r.log.Bytes(), []byte("$2a$")) {
			t.Error("the log has the hash")
		}
	})
}
