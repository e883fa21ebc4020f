package console

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"
	"github.com/coder/websocket/wsjson"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const base = "http://127.0.0.1:7780"

// request sends a request such as "GET /" with a bearer token, and with headers given as name-value pairs.
func request(c *Console, route, token string, headers ...string) *httptest.ResponseRecorder {
	method, path, _ := strings.Cut(route, " ")
	r, w := httptest.NewRequest(method, base+path, nil), httptest.NewRecorder()
	r.Header.Set("Authorization", "Bearer "+token)
	for i := 0; i < len(headers); i += 2 {
		if r.Header.Set(headers[i], headers[i+1]); headers[i] == "Host" {
			r.Host = headers[i+1]
		}
	}
	c.ServeHTTP(w, r)
	return w
}

func newCode(c *Console) string { return strings.TrimPrefix(c.LoginLink("", ""), "/#login=") }

func logIn(t testing.TB, c *Console) string {
	t.Helper()
	var s struct{ Token string }
	if err := json.NewDecoder(request(c, "POST /session", newCode(c)).Body).Decode(&s); err != nil || s.Token == "" {
		t.Fatalf("no token: %v", err)
	}
	return s.Token
}

// shop returns an agent with one running replica, shop-web-1-a.
func shop(t testing.TB) *servertest.Agent {
	a := servertest.Start(t)
	a.Put(t, &holdfast.App{Name: "shop"}, &holdfast.Service{App: "shop", Name: "web", Release: 1},
		&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{
			Name: "web", Mode: holdfast.Replicated, Replicas: 1, Process: holdfast.Process{Env: []string{"KEY=hunter2"}},
		}},
		&holdfast.Release{App: "shop", Service: "web", Number: 2},
		&holdfast.Replica{ID: "shop-web-1-a", App: "shop", Service: "web", Release: 1, Slot: 1, Node: "n1", Desired: holdfast.Run},
		&holdfast.Status{ID: "shop-web-1-a", Node: "n1", State: holdfast.Running, Ready: true})
	return a
}

var fillIn = strings.NewReplacer("{app}", "shop", "{service}", "web", "{node}", "n1", "{replica}", "shop-web-1-a").Replace

func TestALoginCodeWorksOnceAndExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(Config{})
		used, late := newCode(c), newCode(c)
		first, second := request(c, "POST /session", used).Code, request(c, "POST /session", used).Code
		time.Sleep(CodeLifetime + time.Second)
		if expired := request(c, "POST /session", late).Code; first != 200 || second != 401 || expired != 401 {
			t.Errorf("first use: %d, second use: %d, expired: %d", first, second, expired)
		}
	})
}

func TestRefusals(t *testing.T) {
	c := New(Config{Client: shop(t).Client})
	token := logIn(t, c)
	for _, tt := range []struct {
		name, route, token string
		headers            []string
		want               int
	}{
		{"logged in", "GET /v1/info", token, []string{"Origin", base}, 200},
		{"through an SSH tunnel", "GET /v1/info", token, []string{"Host", "localhost:9000"}, 200},
		{"no token", "GET /v1/events", "", nil, 401},
		{"a code is no token", "GET /v1/info", newCode(c), nil, 401},
		{"a token is no code", "POST /session", token, nil, 401},
		{"DNS rebinding", "GET /v1/info", token, []string{"Host", "127.0.0.1.evil.test:7780"}, 403},
		{"an app on another port", "POST /v1/nodes/n1/drain", token, []string{"Origin", "http://127.0.0.1"}, 403},
		{"a sandboxed frame", "GET /terminal", token, []string{"Origin", "null"}, 403},
		{"specs", "GET /v1/apps/shop/services/web/releases", token, nil, 404},
		{"join tokens", "POST /v1/tokens", token, nil, 405},
		{"an escaped path", "GET /v1/apps/shop%2Fservices%2Fweb%2Freleases%3F/safety", token, nil, 404},
	} {
		w := request(c, tt.route, tt.token, tt.headers...)
		if w.Code != tt.want || w.Header().Get("Content-Security-Policy") != pagePolicy {
			t.Errorf("%s: status %d, want %d: %v %s", tt.name, w.Code, tt.want, w.Header(), w.Body)
		}
	}
}

// openTerminal opens a shell, types input, and returns the connection.
func openTerminal(t testing.TB, c *Console, token, input string) *websocket.Conn {
	t.Helper()
	t.Setenv("HISTFILE", "/dev/null") // the test agent's shells run on this machine
	server := httptest.NewServer(c)
	t.Cleanup(server.Close)
	conn, _, err := websocket.Dial(t.Context(), server.URL+"/terminal", nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.CloseNow() })
	_ = wsjson.Write(t.Context(), conn, terminalControl{Token: token, Replica: "shop-web-1-a", Rows: 24, Cols: 80}) // reads report errors
	_ = conn.Write(t.Context(), websocket.MessageBinary, []byte(input))
	return conn
}

// transcript returns all messages until conn closes.
func transcript(ctx context.Context, conn *websocket.Conn) string {
	var all strings.Builder
	for {
		_, data, err := conn.Read(ctx)
		if all.Write(data); err != nil {
			return all.String()
		}
		_ = wsjson.Write(ctx, conn, terminalControl{Ack: true})
	}
}

func TestTerminal(t *testing.T) {
	c := New(Config{Client: shop(t).Client})
	if got := transcript(t.Context(), openTerminal(t, c, "guess", "")); got != "you are not logged in" {
		t.Errorf("without a session: %q", got)
	}
	got := transcript(t.Context(), openTerminal(t, c, logIn(t, c), "seq 200000; stty size; exit 3\n"))
	if !strings.Contains(got, "24 80") || !strings.HasSuffix(got, "exited with code 3") {
		t.Errorf("the output ends with %q", got[max(0, len(got)-200):])
	}
}

func TestAViewerChangesNothing(t *testing.T) {
	a := shop(t)
	a.Cluster.Listen(t)
	_, viewer := a.Cluster.User(t, a.Client, api.UserRequest{Name: "vic", Role: holdfast.RoleViewer})
	c := New(Config{Client: viewer})
	token := logIn(t, c)
	for _, route := range operations {
		want := http.StatusForbidden
		if strings.HasPrefix(route, "GET ") {
			want = http.StatusOK
		}
		if w := request(c, fillIn(route), token); w.Code != want {
			t.Errorf("%s: status %d, want %d: %s", route, w.Code, want, w.Body)
		}
	}
	if got := transcript(t.Context(), openTerminal(t, c, token, "exit\n")); !strings.Contains(got, "it needs the role deployer") {
		t.Errorf("terminal: %q", got)
	}
}

// If a stream stays open, this test times out.
func TestLogoutEndsStreamsAndShells(t *testing.T) {
	c := New(Config{Client: shop(t).Client})
	token, server := logIn(t, c), httptest.NewServer(c)
	defer server.Close()
	shell := openTerminal(t, c, token, "\n")
	if kind, data, err := shell.Read(t.Context()); kind != websocket.MessageBinary {
		t.Fatalf("the shell did not start: %s %v", data, err)
	}
	follow := func(want string) *websocket.Conn {
		conn, _, err := websocket.Dial(t.Context(), server.URL+"/stream", nil)
		if err != nil {
			t.Fatal(err)
		}
		_ = wsjson.Write(t.Context(), conn, streamRequest{Token: token})
		if _, data, err := conn.Read(t.Context()); !strings.Contains(string(data), want) {
			t.Fatalf("the stream starts with %s (%v), want %s", data, err, want)
		}
		return conn
	}
	stream := follow("shop-web-1-a")
	request(c, "DELETE /session", token)
	_, _ = io.Copy(io.Discard, websocket.NetConn(t.Context(), stream, websocket.MessageBinary))
	transcript(t.Context(), follow(notLoggedIn.Detail))
	transcript(t.Context(), shell)
	if w := request(c, "GET /v1/info", token); w.Code != http.StatusUnauthorized {
		t.Errorf("after logout: status %d", w.Code)
	}
}

// No request gets data without a session, and none gets a secret with one.
func FuzzRequest(f *testing.F) {
	c := New(Config{Client: shop(f).Client})
	token := logIn(f, c)
	for _, route := range append([]string{"GET " + service + "/diffs/../releases", "GET /../console.go"}, operations...) {
		f.Add(fillIn(strings.Fields(route)[1]))
	}
	f.Fuzz(func(t *testing.T, path string) {
		for _, token := range []string{"", token} {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond) // ends streams
			defer cancel()
			r, err := http.NewRequestWithContext(ctx, http.MethodGet, base+path, http.NoBody)
			if err != nil {
				return
			}
			r.Header.Set("Authorization", "Bearer "+token)
			w := httptest.NewRecorder()
			c.ServeHTTP(w, r)
			data := strings.Contains(w.Header().Get("Content-Type"), "json")
			if w.Code == http.StatusOK && (data && token == "" || strings.Contains(w.Body.String(), "hunter2")) {
				t.Errorf("with token %q: %s", token, w.Body)
			}
		}
	})
}
