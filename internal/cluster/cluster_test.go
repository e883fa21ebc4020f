package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// testCluster is a cluster with one listener on loopback.
type testCluster struct {
	*cluster.Listener
	authority *cluster.Authority
	addr      string

	mu      sync.Mutex
	removed map[string]bool
	tokens  map[string]*holdfast.Token
	now     func() time.Time
}

func found(t *testing.T, name string) *testCluster {
	t.Helper()
	a, err := cluster.NewAuthority(name, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	c := &testCluster{authority: a, removed: map[string]bool{}, tokens: map[string]*holdfast.Token{}, now: time.Now}
	c.Listener = &cluster.Listener{
		Credentials: c.holder(t, cluster.Identity{Cluster: name, Kind: cluster.NodeKind, ID: "first"}),
		Admit: func(id cluster.Identity) error {
			c.mu.Lock()
			defer c.mu.Unlock()
			if c.removed[id.Key()] {
				return holdfast.Errorf(holdfast.ErrNotFound, "%s was removed", id)
			}
			return nil
		},
		Streams: map[string]func(context.Context, *cluster.Conn){
			"echo": func(_ context.Context, conn *cluster.Conn) {
				fmt.Fprintf(conn, "hello %s\n", conn.Peer.ID)
				io.Copy(conn, conn)
			},
		},
		HTTP: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			id, _ := cluster.PeerOf(r.Context())
			fmt.Fprint(w, id.Key())
		}),
		Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
	}
	c.Listener.Join = cluster.JoinHandler(func() cluster.Hello { return cluster.Hello{Cluster: name, Now: c.now()} }, c)
	l, err := cluster.Listening.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c.addr = l.Addr().String()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- c.Serve(ctx, &exhausted{Listener: l}) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return c
}

func (c *testCluster) holder(t testing.TB, id cluster.Identity) *cluster.Credentials {
	t.Helper()
	held, err := c.authority.Issue(cluster.Grant{Identity: id, Member: id.ID == "first", Now: time.Now()})
	if err != nil {
		t.Fatal(err)
	}
	return held
}

func (c *testCluster) node(t testing.TB, id string) *cluster.Dialer {
	t.Helper()
	return &cluster.Dialer{
		Credentials: c.holder(t, cluster.Identity{Cluster: c.Credentials.Identity().Cluster, Kind: cluster.NodeKind, ID: id}),
		Address:     func(string) (string, error) { return c.addr, nil },
	}
}

// Join implements cluster.Registrar.
func (c *testCluster) Join(_ context.Context, req cluster.JoinRequest) (cluster.JoinResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	token, err := cluster.ParseToken(req.Token)
	if err != nil {
		return cluster.JoinResponse{}, err
	}
	if err := token.Check(c.tokens[token.ID], c.now()); err != nil {
		return cluster.JoinResponse{}, err
	}
	id := cluster.Identity{Cluster: c.Credentials.Identity().Cluster, Kind: req.Kind, ID: req.ID}
	cert, err := c.authority.Sign(req.Request, cluster.Grant{Identity: id, Now: time.Now()})
	if err != nil {
		return cluster.JoinResponse{}, err
	}
	c.tokens[token.ID].Used, c.tokens[token.ID].UsedBy = c.now(), req.Name
	return cluster.JoinResponse{Certificate: cert, Root: c.authority.Certificate(), Members: map[string]string{"first": c.addr}}, nil
}

// Readmit implements cluster.Registrar.
func (c *testCluster) Readmit(_ context.Context, req cluster.ReadmitRequest) (cluster.ReadmitResponse, error) {
	id, err := c.authority.Holder(req)
	if err != nil {
		return cluster.ReadmitResponse{}, err
	}
	if c.Admit(id) != nil {
		return cluster.ReadmitResponse{}, holdfast.Errorf(holdfast.ErrForbidden, "%s was removed", id)
	}
	cert, err := c.authority.Sign(req.Request, cluster.Grant{Identity: id, Now: time.Now()})
	return cluster.ReadmitResponse{Certificate: cert}, err
}

func (c *testCluster) token() cluster.Token {
	c.mu.Lock()
	defer c.mu.Unlock()
	token := cluster.NewToken(c.authority.Fingerprint())
	c.tokens[token.ID] = &holdfast.Token{ID: token.ID, Hash: token.Hash(), Expires: c.now().Add(time.Hour)}
	return token
}

func greeting(t *testing.T, conn net.Conn) string {
	t.Helper()
	line := make([]byte, 64)
	n, err := conn.Read(line)
	if err != nil {
		t.Fatalf("read greeting: %v", err)
	}
	return string(line[:n])
}

func TestMutualAuthentication(t *testing.T) {
	c := found(t, "c1")
	d := c.node(t, "n2")
	conn, err := d.Dial(t.Context(), "first", "echo")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if got := greeting(t, conn); got != "hello n2\n" {
		t.Errorf("the handler says %q", got)
	}
	client := &http.Client{Transport: d.Transport()}
	defer client.CloseIdleConnections()
	resp, err := client.Get("https://first/whoami")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if text, _ := io.ReadAll(resp.Body); string(text) != "node/n2" {
		t.Errorf("the request comes from %q", text)
	}
	if _, err := d.Dial(t.Context(), "another", "echo"); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("took first for another: %v", err)
	}
}

func TestRemovedNodeIsDisconnectedAndRefused(t *testing.T) {
	c := found(t, "c1")
	d := c.node(t, "n2")
	conn, err := d.Dial(t.Context(), "first", "echo")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	greeting(t, conn)
	c.mu.Lock()
	c.removed["node/n2"] = true
	c.mu.Unlock()
	c.Review()
	if _, err := conn.Read(make([]byte, 1)); err == nil {
		t.Error("its connection goes on")
	}
	// In TLS 1.3 a client learns that its certificate was refused only on the first read.
	if conn, err := d.Dial(t.Context(), "first", "echo"); err == nil {
		defer conn.Close()
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			t.Error("it may connect again")
		}
	}
}

func TestAnonymousClientsCanOnlyJoin(t *testing.T) {
	c, other := found(t, "c1"), found(t, "c2")
	foreign := other.node(t, "n2")
	foreign.Address = func(string) (string, error) { return c.addr, nil }
	if _, err := foreign.Dial(t.Context(), "first", "echo"); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("a node of another cluster: %v", err)
	}
	_, _, err := cluster.Join(t.Context(), c.addr, other.token(), cluster.JoinRequest{Kind: cluster.NodeKind, ID: "n2"}, time.Now)
	if !errors.Is(err, holdfast.ErrInvalid) || !strings.Contains(err.Error(), "is not in the cluster that created the token") {
		t.Errorf("a token of another cluster: %v", err)
	}
	conn, err := net.Dial("tcp", c.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprint(conn, "GET / HTTP/1.1\r\n\r\n")
	if text, _ := io.ReadAll(conn); strings.Contains(string(text), "200") {
		t.Errorf("plain HTTP was answered: %q", text)
	}
}

func TestJoin(t *testing.T) {
	c := found(t, "c1")
	req := cluster.JoinRequest{Kind: cluster.NodeKind, ID: "n2", Name: "box"}
	token := c.token()
	held, answer, err := cluster.Join(t.Context(), c.addr, token, req, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	if held.Identity().Key() != "node/n2" || answer.Members["first"] != c.addr {
		t.Errorf("joined as %s with %v", held.Identity(), answer.Members)
	}
	d := &cluster.Dialer{Credentials: held, Address: func(string) (string, error) { return c.addr, nil }}
	conn, err := d.Dial(t.Context(), "first", "echo")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	greeting(t, conn)

	revoked := c.token()
	delete(c.tokens, revoked.ID)
	expired := c.token()
	c.tokens[expired.ID].Expires = time.Now().Add(-time.Minute)
	forged := c.token()
	forged.Secret = strings.Repeat("a", 26)
	behind := func() time.Time { return time.Now().Add(-time.Hour) }
	for _, bad := range []struct {
		what  string
		addr  string
		token cluster.Token
		now   func() time.Time
		kind  error
		says  string
	}{
		{"used", c.addr, token, time.Now, holdfast.ErrConflict, "was used by box at"},
		{"expired", c.addr, expired, time.Now, holdfast.ErrUnavailable, "expired at"},
		{"revoked", c.addr, revoked, time.Now, holdfast.ErrNotFound, "does not know join token"},
		{"forged", c.addr, forged, time.Now, holdfast.ErrNotFound, "does not know join token"},
		{"clock", c.addr, c.token(), behind, holdfast.ErrInvalid, "differ by 1h0m0s"},
		{"nobody there", "127.0.0.1:9", c.token(), time.Now, holdfast.ErrUnavailable, "nothing is listening at that address"},
	} {
		_, _, err := cluster.Join(t.Context(), bad.addr, bad.token, req, bad.now)
		if !errors.Is(err, bad.kind) || !strings.Contains(err.Error(), bad.says) {
			t.Errorf("%s: %v, want %q", bad.what, err, bad.says)
		}
	}
}

func TestCredentialsSaveAndRenew(t *testing.T) {
	c := found(t, "c1")
	id := cluster.Identity{Cluster: "c1", Kind: cluster.NodeKind, ID: "n2"}
	dir := t.TempDir()
	held := c.holder(t, id)
	if _, err := cluster.ReadCredentials(dir); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("read before save: %v", err)
	}
	if err := held.Save(dir); err != nil {
		t.Fatal(err)
	}
	csr, err := held.Request()
	if err != nil {
		t.Fatal(err)
	}
	later := time.Now().Add(time.Hour)
	cert, err := c.authority.Sign(csr, cluster.Grant{Identity: id, Member: true, Now: later})
	if err != nil {
		t.Fatal(err)
	}
	if err := held.Renew(cert); err != nil {
		t.Fatal(err)
	}
	again, err := cluster.ReadCredentials(dir)
	if err != nil {
		t.Fatal(err)
	}
	id.KeyDigest, id.Member = held.Identity().KeyDigest, true
	if !again.Member() || again.RenewAt().Before(later) || again.Identity() != id {
		t.Errorf("read back %s, member %t, renewed at %s", again.Identity(), again.Member(), again.RenewAt())
	}
	if err := held.Renew(c.Credentials.Root()); err == nil {
		t.Error("took the cluster's certificate for its own")
	}
}

// A node whose certificate expired while it was off is readmitted by its key, unless it was
// removed.
func TestReadmit(t *testing.T) {
	c, elsewhere := found(t, "c1"), found(t, "c2")
	expired := func(of *testCluster, id string) *cluster.Credentials {
		t.Helper()
		held, err := of.authority.Issue(cluster.Grant{
			Identity: cluster.Identity{Cluster: of.Credentials.Identity().Cluster, Kind: cluster.NodeKind, ID: id}, Now: time.Now().Add(-31 * 24 * time.Hour),
		})
		if err != nil {
			t.Fatal(err)
		}
		return held
	}
	held := expired(c, "n2")
	if !held.Expired() {
		t.Error("a certificate of last month is good")
	}
	cert, err := cluster.Readmit(t.Context(), c.addr, "first", held)
	if err != nil {
		t.Fatal(err)
	}
	if err := held.Renew(cert); err != nil {
		t.Fatal(err)
	}
	d := &cluster.Dialer{Credentials: held, Address: func(string) (string, error) { return c.addr, nil }}
	conn, err := d.Dial(t.Context(), "first", "echo")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	greeting(t, conn)

	c.removed["node/n3"] = true
	if _, err := cluster.Readmit(t.Context(), c.addr, "first", expired(c, "n3")); !errors.Is(err, holdfast.ErrForbidden) || !strings.Contains(err.Error(), "was removed") {
		t.Errorf("one that was removed: %v", err)
	}
	if _, err := cluster.Readmit(t.Context(), c.addr, "first", expired(elsewhere, "n2")); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("one of another cluster: %v", err)
	}
	if _, err := cluster.Readmit(t.Context(), c.addr, "another", held); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("another node answers: %v", err)
	}
	request := func(of *cluster.Credentials) []byte {
		t.Helper()
		csr, err := of.Request()
		if err != nil {
			t.Fatal(err)
		}
		return csr
	}
	theirs, _, err := cluster.Join(t.Context(), c.addr, c.token(), cluster.JoinRequest{Kind: cluster.NodeKind, ID: "thief"}, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	for what, req := range map[string]cluster.ReadmitRequest{
		"another key":                      {Certificate: cert, Request: request(theirs)},
		"a certificate of another cluster": {Certificate: elsewhere.Credentials.Root(), Request: request(held)},
		"nothing":                          {},
	} {
		if id, err := c.authority.Holder(req); !errors.Is(err, holdfast.ErrInvalid) {
			t.Errorf("%s: %v, %v", what, id, err)
		}
	}
}

func FuzzParseToken(f *testing.F) {
	f.Add(cluster.NewToken(strings.Repeat("0", 64)).String())
	f.Add("hfjoin---")
	f.Fuzz(func(t *testing.T, text string) {
		token, err := cluster.ParseToken(text)
		if err == nil && token.String() != strings.TrimSpace(text) {
			t.Errorf("%q reads as %q", text, token)
		}
	})
}

// FuzzListener sends arbitrary bytes. The listener must keep serving.
func FuzzListener(f *testing.F) {
	f.Add([]byte("GET / HTTP/1.1\r\n\r\n"))
	f.Add([]byte{0x16, 3, 1, 0, 5, 1, 0, 0, 1, 0})
	f.Fuzz(func(t *testing.T, data []byte) {
		c := found(t, "c1")
		conn, err := net.Dial("tcp", c.addr)
		if err != nil {
			t.Fatal(err)
		}
		conn.Write(data)
		conn.Close()
		if _, _, err := cluster.Join(t.Context(), c.addr, c.token(), cluster.JoinRequest{Kind: cluster.NodeKind, ID: "n2"}, time.Now); err != nil {
			t.Error(err)
		}
	})
}
