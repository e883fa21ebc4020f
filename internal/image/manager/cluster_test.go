package manager

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/plan/imagecopy"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// testCluster is a set of managers that share a state and reach each other.
type testCluster struct {
	t     *testing.T
	state *store.Store
	nodes sync.Map // *Manager by ID; a node that is missing here does not respond
}

func newTestCluster(t *testing.T) *testCluster {
	state, err := store.Open(t.Context(), mem.New())
	if err != nil {
		t.Fatal(err)
	}
	return &testCluster{t: t, state: state}
}

func (c *testCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	m, ok := c.nodes.Load(r.URL.Host)
	if !ok {
		return nil, errors.New("no route to host")
	}
	w := httptest.NewRecorder()
	m.(*Manager).PeerHandler().ServeHTTP(w, r)
	resp := w.Result()
	resp.Request = r
	return resp, nil
}

func (c *testCluster) put(records ...any) {
	c.t.Helper()
	err := c.state.Update(c.t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
		for _, r := range records {
			tx.Put(r)
		}
		return nil
	})
	if err != nil {
		c.t.Fatal(err)
	}
}

// add adds a node whose clock is off by skew.
func (c *testCluster) add(id string, role holdfast.Role, skew time.Duration) *Manager {
	c.t.Helper()
	s, err := image.Open(c.t.TempDir(), image.Options{Now: func() time.Time { return time.Now().Add(skew) }})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { s.Close() })
	m := New(Config{NodeID: id, Store: s, State: c.state, Transport: c, Log: slog.New(slog.DiscardHandler)})
	c.nodes.Store(id, m)
	c.put(&holdfast.Node{ID: id, Name: id, Address: netip.IPv6Loopback()}, &holdfast.NodeStatus{Node: id, Role: role})
	return m
}

func (c *testCluster) replicate(m *Manager) {
	var running sync.WaitGroup
	running.Go(func() { m.Replicate(c.t.Context()) })
	c.t.Cleanup(running.Wait)
}

func (c *testCluster) await(what string, holds func(*store.Snapshot) bool) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	for snap := c.state.Snapshot(); !holds(snap); {
		var err error
		if snap, err = c.state.Wait(ctx, snap.Revision); err != nil {
			c.t.Fatalf("wait until %s: %v", what, err)
		}
	}
}

// The registry is gone after the first pull, and the nodes cannot read their credentials.
func TestPulledImageSurvivesItsNode(t *testing.T) {
	c := newTestCluster(t)
	a, b := c.add("a", holdfast.RoleMember, 0), c.add("b", holdfast.RoleWorker, 0)
	name := pullImage(t, a.store, "private:1")
	img, err := a.store.Get(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	config := t.TempDir()
	t.Setenv("DOCKER_CONFIG", config)
	if err := os.WriteFile(filepath.Join(config, "config.json"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	spec := holdfast.Spec{Image: name + "@" + img.Digest}
	c.put(&holdfast.Service{App: "shop", Name: "web", Release: 1}, &holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: spec})

	c.nodes.Delete("a")
	c.replicate(a)
	c.replicate(b)
	c.await("b reports why it has no copy", func(snap *store.Snapshot) bool {
		gap := imagecopy.Without(snap, &spec, "a")
		return gap != nil && gap.Error != ""
	})
	c.nodes.Store("a", a)
	c.await("b has a copy", func(snap *store.Snapshot) bool { return imagecopy.Without(snap, &spec, "a") == nil })

	if _, err := b.removeUnused(t.Context(), time.Now().Add(time.Hour), true); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Prune(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	c.nodes.Delete("a")
	c.put(&holdfast.NodeStatus{Node: "a", Liveness: holdfast.Dead})
	c.replicate(c.add("c", holdfast.RoleWorker, 0))
	c.await("c has replaced the lost copy", func(snap *store.Snapshot) bool { return imagecopy.Without(snap, &spec, "b") == nil })
}

func TestNameMeansTheNewestImageOfAnyMember(t *testing.T) {
	c := newTestCluster(t)
	a, b, worker := c.add("a", holdfast.RoleMember, time.Hour), c.add("b", holdfast.RoleMember, 0), c.add("w", holdfast.RoleWorker, 2*time.Hour)
	for _, name := range []string{"tools:1", "holdfast.local/shop/web"} {
		for version, through := range []*Manager{a, a, b, a} {
			want, err := through.Import(t.Context(), name, false, rootWith(t, string(rune('a'+version))))
			if err != nil {
				t.Fatal(err)
			}
			if _, err := worker.Import(t.Context(), name, false, rootWith(t, "forged")); err != nil {
				t.Fatal(err)
			}
			if got, err := b.Pull(t.Context(), name, api.PullOptions{Policy: "never"}, func(api.PullProgress) {}); err != nil || got.Pinned() != want.Pinned() {
				t.Errorf("version %d: b pulls %s, %v; want %s", version, got.Pinned(), err, want.Pinned())
			}
			if got, err := a.Get(t.Context(), name); err != nil || got.Pinned() != want.Pinned() {
				t.Errorf("version %d: a finds %s, %v; want %s", version, got.Pinned(), err, want.Pinned())
			}
		}
	}
}
