package cluster_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (c *testCluster) user(t testing.TB, name string) *cluster.Context {
	t.Helper()
	creds := c.holder(t, cluster.Identity{Cluster: c.Credentials.Identity().Cluster, Kind: cluster.UserKind, ID: name})
	pass, err := cluster.NewContext(creds, map[string]string{"first": c.addr})
	if err != nil {
		t.Fatal(err)
	}
	return pass
}

func TestContextRoundTrip(t *testing.T) {
	c := found(t, "c1")
	pass := c.user(t, "ada")
	again, err := cluster.ParseContext(pass.Encode())
	if err != nil {
		t.Fatal(err)
	}
	if again.User != "ada" || again.Key != pass.Key || !again.Expires().Equal(pass.Expires()) {
		t.Errorf("read back %+v", again)
	}
	for _, bad := range []struct {
		what   string
		change func(*cluster.Context)
	}{
		{"another user", func(c *cluster.Context) { c.User = "bob" }},
		{"another cluster", func(c *cluster.Context) { c.Cluster = "c2" }},
		{"no node", func(c *cluster.Context) { c.Nodes = nil }},
		{"no port", func(c *cluster.Context) { c.Nodes = map[string]string{"first": "10.0.0.1"} }},
		{"no key", func(c *cluster.Context) { c.Key = "" }},
		{"another's key", func(p *cluster.Context) { p.Key = c.user(t, "bob").Key }},
		{"another root", func(p *cluster.Context) { p.Root = found(t, "c1").user(t, "ada").Root }},
	} {
		one := &cluster.Context{Cluster: pass.Cluster, User: pass.User, Nodes: pass.Nodes, Root: pass.Root, Certificate: pass.Certificate, Key: pass.Key}
		bad.change(one)
		text, err := json.Marshal(one)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := cluster.ParseContext(text); !errors.Is(err, holdfast.ErrInvalid) {
			t.Errorf("%s: %v", bad.what, err)
		}
	}
}

func TestUsersReachNodesAndNothingElse(t *testing.T) {
	c := found(t, "c1")
	pass := c.user(t, "ada")
	whoami := func(addr string) (string, error) {
		client := &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return pass.Dial(ctx, addr)
		}}}
		defer client.CloseIdleConnections()
		resp, err := client.Get("http://agent/whoami")
		if err != nil {
			return "", err
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		return string(text), err
	}
	for _, addr := range []string{"", c.addr} {
		if who, err := whoami(addr); err != nil || who != "user/ada" {
			t.Errorf("at %q it is %q, %v", addr, who, err)
		}
	}
	asNode := &cluster.Dialer{
		Credentials: c.holder(t, cluster.Identity{Cluster: c.Credentials.Identity().Cluster, Kind: cluster.UserKind, ID: "ada"}),
		Address:     func(string) (string, error) { return c.addr, nil },
	}
	if conn, err := asNode.Dial(t.Context(), "first", "echo"); err == nil {
		defer conn.Close()
		if n, err := conn.Read(make([]byte, 1)); err == nil {
			t.Errorf("a stream between nodes answers a user with %d bytes", n)
		}
	}
	pass.Nodes["first"] = "127.0.0.1:9"
	if _, err := pass.Dial(t.Context(), ""); !errors.Is(err, holdfast.ErrUnavailable) {
		t.Errorf("nobody there: %v", err)
	}
	pass.Nodes = map[string]string{"another": c.addr}
	if _, err := pass.Dial(t.Context(), ""); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("another node answers: %v", err)
	}
	pass.Nodes = map[string]string{"first": found(t, "c2").addr}
	if _, err := pass.Dial(t.Context(), ""); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("another cluster answers: %v", err)
	}
	c.mu.Lock()
	c.removed["user/ada"] = true
	c.mu.Unlock()
	pass.Nodes = map[string]string{"first": c.addr}
	var refused *cluster.RefusedError
	if _, err := whoami(""); !errors.As(err, &refused) || !errors.Is(err, holdfast.ErrForbidden) {
		t.Errorf("after his removal: %v", err)
	}
	conn, err := pass.Dial(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	io.Copy(io.Discard, conn)
	conn.Close()
	if _, err := conn.Write([]byte("GET")); !errors.As(err, &refused) {
		t.Errorf("who writes while another closes the connection is told %v", err)
	}
}

// relay returns an address that leads to addr once open is closed.
func relay(t *testing.T, addr string, open <-chan struct{}) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			from, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer from.Close()
				select {
				case <-open:
				case <-t.Context().Done():
					return
				}
				if to, err := net.Dial("tcp", addr); err == nil {
					defer to.Close()
					go io.Copy(from, to)
					io.Copy(to, from)
				}
			}()
		}
	}()
	return l.Addr().String()
}

// A user's handshake may take longer than one between nodes, also while another node never responds.
func TestUserConnectsOverASlowNetwork(t *testing.T) {
	t.Parallel()
	c := found(t, "c1")
	pass, open := c.user(t, "ada"), make(chan struct{})
	pass.Nodes = map[string]string{"first": relay(t, c.addr, open), "silent": relay(t, c.addr, nil)}
	time.AfterFunc(3500*time.Millisecond, func() { close(open) })
	conn, err := pass.Dial(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
}

func TestAdmitted(t *testing.T) {
	ada := cluster.Identity{Kind: cluster.UserKind, ID: "ada", KeyDigest: "k1"}
	for _, tt := range []struct {
		a    *holdfast.Principal
		says string
	}{
		{nil, "user ada was never admitted"},
		{&holdfast.Principal{KeyDigest: "k1", Removed: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)}, "user ada was removed at 2026-01-02T03:04:05Z"},
		{&holdfast.Principal{KeyDigest: "k2"}, "user ada has a certificate for another key now"},
		{&holdfast.Principal{KeyDigest: "k1"}, ""},
	} {
		err := cluster.Admitted(tt.a, ada)
		if got := errorText(err); got != tt.says {
			t.Errorf("%+v: %q, want %q", tt.a, got, tt.says)
		}
	}
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// FuzzParseContext checks that any input yields a valid context, or an ErrInvalid that does not
// leak the key.
func FuzzParseContext(f *testing.F) {
	a, err := cluster.NewAuthority("c1", time.Now())
	if err != nil {
		f.Fatal(err)
	}
	c := &testCluster{authority: a}
	creds := c.holder(f, cluster.Identity{Cluster: "c1", Kind: cluster.UserKind, ID: "ada"})
	pass, err := cluster.NewContext(creds, map[string]string{"first": "10.0.0.1:7443"})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(pass.Encode())
	f.Add([]byte(strings.Replace(string(pass.Encode()), `"ada"`, `"bob"`, 1)))
	f.Add([]byte(`{"cluster":"c1","user":"ada","nodes":{"first":"10.0.0.1:7443"},"root":"","certificate":"","key":"-----BEGIN PRIVATE KEY-----"}`))
	f.Add([]byte(`{}`))
	f.Add([]byte(`[1]`))
	f.Fuzz(func(t *testing.T, text []byte) {
		got, err := cluster.ParseContext(text)
		if err != nil {
			if !errors.Is(err, holdfast.ErrInvalid) {
				t.Errorf("%v is not ErrInvalid", err)
			}
			if strings.Contains(err.Error(), "PRIVATE KEY") {
				t.Errorf("%v tells the key", err)
			}
			return
		}
		if again, err := cluster.ParseContext(got.Encode()); err != nil || again.User != got.User {
			t.Errorf("written and read again: %v", err)
		}
	})
}
