package backup

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// rig is two nodes with one state, in a synctest bubble.
type rig struct {
	t      *testing.T
	state  *store.Store
	a, b   *Manager
	broken func(*http.Response) error // fault injected into responses between them
}

func newRig(t *testing.T) *rig {
	r := &rig{t: t}
	var err error
	if r.state, err = store.Open(t.Context(), mem.New()); err != nil {
		t.Fatal(err)
	}
	r.a, r.b = r.keeper("a"), r.keeper("b")
	r.put(
		&holdfast.Node{ID: "a", Name: "a"}, &holdfast.Node{ID: "b", Name: "b"}, &holdfast.VolumeBinding{Volume: "data", Node: "a"},
		&holdfast.App{Name: "shop", Volumes: map[string]holdfast.Volume{"data": {
			Name: "data", Snapshots: &holdfast.SnapshotPolicy{Every: holdfast.Duration(time.Minute), Keep: 2, Copies: 1},
		}}},
	)
	return r
}

func (r *rig) keeper(node string) *Manager {
	volumes, err := volume.Open(filepath.Join(r.t.TempDir(), node), nil)
	if err != nil {
		r.t.Fatal(err)
	}
	volumes.Follow(node, func(name string) holdfast.VolumeBinding {
		if h, ok := r.state.Snapshot().VolumeBindings.Get(name); ok {
			return *h
		}
		return holdfast.VolumeBinding{}
	})
	return New(Config{
		Node: node, State: r.state, Volumes: volumes, Freezer: func(string) volume.Freezer { return volume.Freezer{} }, Nodes: r,
		Now: time.Now, Log: slog.New(slog.DiscardHandler),
	})
}

// RoundTrip implements http.RoundTripper by calling the other node's handler.
func (r *rig) RoundTrip(req *http.Request) (*http.Response, error) {
	from, asker := r.a, "b"
	if req.URL.Host == "b" {
		from, asker = r.b, "a"
	}
	w := httptest.NewRecorder()
	from.Handler(func(*http.Request) string { return asker }).ServeHTTP(w, req)
	resp := w.Result()
	if r.broken != nil {
		return resp, r.broken(resp)
	}
	return resp, nil
}

func (r *rig) put(nouns ...any) {
	r.t.Helper()
	err := r.state.Update(r.t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
		for _, noun := range nouns {
			tx.Put(noun)
		}
		return nil
	})
	if err != nil {
		r.t.Fatal(err)
	}
}

// volume makes the volume on node a, with something in it.
func (r *rig) volume(text string) {
	r.t.Helper()
	path, err := r.a.Volumes.Ensure(r.t.Context(), holdfast.Volume{Name: "data"}, nil)
	if err == nil {
		err = os.WriteFile(filepath.Join(path, "file"), []byte(text), 0o600)
	}
	if err != nil {
		r.t.Fatal(err)
	}
}

// look runs one sync pass on both nodes.
func (r *rig) look() {
	for _, k := range []*Manager{r.a, r.b} {
		k.reportBindings(r.t.Context(), r.state.Snapshot())
		k.syncLocal(r.t.Context(), r.state.Snapshot())
		k.syncCopies(r.t.Context(), r.state.Snapshot())
	}
}

// kept returns the contents of a node's snapshots, oldest first.
func (r *rig) kept(k *Manager) string {
	r.t.Helper()
	all, err := k.Volumes.Snapshots("data")
	if err != nil {
		r.t.Fatal(err)
	}
	var out []string
	for _, s := range all {
		text, err := os.ReadFile(filepath.Join(k.Volumes.SnapshotPath("data", s.ID), "file"))
		if err != nil {
			r.t.Fatal(err)
		}
		out = append(out, string(text))
	}
	return strings.Join(out, " ")
}

func (r *rig) backup(node string) *holdfast.Backup {
	b, _ := r.state.Snapshot().Backups.Get(store.BackupKey("data", node))
	return b
}

func (r *rig) failures() (n int) {
	for _, e := range r.state.Snapshot().Events.All("") {
		if e.Type == holdfast.SnapshotFailed {
			n++
		}
	}
	return n
}

func TestSnapshotsAreTakenCopiedAndPruned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.look() // there is no volume yet
		r.volume("one")
		r.look()
		if r.kept(r.a) != "" {
			t.Error("taken before its time")
		}
		for i, text := range []string{"one", "two", "three"} {
			r.volume(text)
			time.Sleep(time.Minute + time.Second)
			for range 3 {
				r.look()
			}
			want := []string{"one", "one two", "two three"}[i]
			if r.kept(r.a) != want || r.kept(r.b) != want {
				t.Fatalf("kept %q and %q, want %q", r.kept(r.a), r.kept(r.b), want)
			}
		}
		a, b := r.backup("a"), r.backup("b")
		if b == nil || !b.Copy() || b.From != "a" || !b.Taken.Equal(a.Taken) || a.Copy() || r.failures() != 0 {
			t.Errorf("noted %+v and %+v", a, b)
		}
		// A user removes the newest snapshot. The next agent reports what is left.
		if err := r.b.Volumes.RemoveSnapshot("data", b.Snapshot); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			r.look()
		}
		if r.kept(r.b) != "two three" || r.backup("b").Failed != "" {
			t.Errorf("a removed copy is not fetched again: %q", r.kept(r.b))
		}
	})
}

// An interrupted copy is not recorded, produces one event, and is fetched again.
func TestInterruptedCopyIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.volume(strings.Repeat("x", 100_000))
		time.Sleep(2 * time.Minute)
		cut := errors.New("cut")
		r.broken = func(resp *http.Response) error {
			body, err := io.ReadAll(resp.Body)
			resp.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body[:len(body)/2]), failing{cut}))
			return err
		}
		for range 3 {
			r.look()
			time.Sleep(30 * time.Second)
		}
		if b := r.backup("b"); r.kept(r.b) != "" || b == nil || !strings.Contains(b.Failed, "cut") || r.failures() != 1 {
			t.Fatalf("after a cut: %q, %+v, %d events", r.kept(r.b), b, r.failures())
		}
		r.broken = nil
		time.Sleep(time.Hour)
		r.look()
		if b := r.backup("b"); r.kept(r.b) == "" || !b.Taken.Equal(r.backup("a").Taken) || b.Failed != "" {
			t.Errorf("not fetched again: %+v", b)
		}
	})
}

type failing struct{ err error }

func (f failing) Read([]byte) (int, error) { return 0, f.err }

func TestSnapshotsAreSentOnlyToHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.volume("secret")
		time.Sleep(2 * time.Minute)
		r.look()
		id := r.backup("a").Snapshot
		for _, c := range []struct {
			asker, path string
			code        int
		}{
			{"b", "/snapshots/data/" + id, http.StatusOK},
			{"b", "/snapshots/data/" + id + "?base=yesterday", http.StatusBadRequest},
			{"b", "/snapshots/data/none", http.StatusNotFound},
			{"b", "/snapshots/data/..%2f..", http.StatusNotFound},
			{"b", "/snapshots/other/" + id, http.StatusForbidden},
			{"c", "/snapshots/data/" + id, http.StatusForbidden},
		} {
			w := httptest.NewRecorder()
			r.a.Handler(func(*http.Request) string { return c.asker }).ServeHTTP(w, httptest.NewRequest(http.MethodGet, c.path, nil))
			if w.Code != c.code {
				t.Errorf("%s asks for %s: %d", c.asker, c.path, w.Code)
			}
		}
	})
}

// A volume is recovered on b, and then its previous node a returns.
func TestStaleVolumeIsSetAside(t *testing.T) {
	testenv.Root(t)
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.volume("one")
		time.Sleep(2 * time.Minute)
		r.look()
		r.volume("two")
		time.Sleep(time.Second)
		r.put(&holdfast.VolumeBinding{Volume: "data", Node: "b", Epoch: 1, Snapshot: r.backup("b").Snapshot})
		if err := r.b.Volumes.Recover(context.Background(), holdfast.Volume{Name: "data"}, r.backup("b").Snapshot); err != nil {
			t.Fatal(err)
		}
		r.look()
		if _, err := r.a.Volumes.Inspect("data"); !errors.Is(err, holdfast.ErrNotFound) || r.kept(r.a) != "one two" {
			t.Errorf("node a has %q, and the volume: %v", r.kept(r.a), err)
		}
		time.Sleep(2 * time.Minute)
		for range 2 {
			r.look()
		}
		if a := r.backup("a"); a.From != "b" || !a.Taken.Equal(r.backup("b").Taken) {
			t.Errorf("node a keeps no copies of what is on b: %+v", a)
		}
	})
}

func TestTheFirstAndManualSnapshotsAreCopiedAheadOfTheSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.volume("first")
		time.Sleep(10 * time.Second)
		r.look()
		r.volume("manual")
		time.Sleep(time.Second)
		manual, err := r.a.Volumes.Snapshot(t.Context(), "data", "", volume.Freezer{})
		if err != nil {
			t.Fatal(err)
		}
		r.look()
		if got := r.kept(r.b); got != "first manual" {
			t.Fatalf("copies: %q", got)
		}
		if err := r.a.Volumes.RemoveSnapshot("data", manual.ID); err != nil {
			t.Fatal(err)
		}
		r.look()
		r.look()
		if got := r.kept(r.b); got != "first manual" || !r.backup("b").Taken.Equal(r.backup("a").Taken) {
			t.Errorf("after the manual one was removed: %q, %+v", got, r.backup("b"))
		}
	})
}

func TestALostVolumeIsReportedAndItsSnapshotsStay(t *testing.T) {
	testenv.Root(t)
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		rounds := func(missing bool, want string) {
			t.Helper()
			for range 3 {
				time.Sleep(time.Minute)
				r.look()
			}
			if h, _ := r.state.Snapshot().VolumeBindings.Get("data"); h.ID == "" || h.Missing != missing || r.kept(r.a) != want || r.kept(r.b) != want {
				t.Fatalf("home %+v; kept %q and %q, want %q", h, r.kept(r.a), r.kept(r.b), want)
			}
		}
		r.volume("good")
		rounds(false, "good good")
		if err := r.a.Volumes.Remove(t.Context(), "data"); err != nil {
			t.Fatal(err)
		}
		rounds(true, "good good")
		r.put(&holdfast.VolumeBinding{Volume: "data", Node: "a", Epoch: 1}) // volume recover --empty
		r.volume("new")
		rounds(false, "good good new new")
	})
}

// A volume's bound directory is replaced by an empty one, as when its disk is not mounted.
func TestABoundDirectoryThatVanishesIsMissing(t *testing.T) {
	r, device := newRig(t), filepath.Join(t.TempDir(), "disk")
	bound := holdfast.Volume{Name: "bound", DriverOpts: map[string]string{"type": "none", "o": "bind", "device": device}}
	r.put(&holdfast.VolumeBinding{Volume: "bound", Node: "a"})
	for _, step := range []struct {
		name    string
		do      func() error
		missing bool
	}{
		{"new", func() error { return os.Mkdir(device, 0o700) }, false},
		{"written to", func() error { return os.Mkdir(device+"/db", 0o700) }, false},
		{"emptied by its service", func() error { return os.Remove(device + "/db") }, false},
		{"absent", func() error { return os.Rename(device, device+".away") }, true},
		{"an empty mount point", func() error { return os.Mkdir(device, 0o700) }, true},
		{"a new file system", func() error { return os.Mkdir(device+"/lost+found", 0o700) }, true},
		{"restored by hand", func() error { return os.Mkdir(device+"/db", 0o700) }, false},
		{"the restored one emptied", func() error { return os.Remove(device + "/db") }, false},
	} {
		if err := step.do(); err != nil {
			t.Fatal(err)
		}
		err := r.a.Volumes.Create(bound)
		r.look()
		if h, _ := r.state.Snapshot().VolumeBindings.Get("bound"); h.Missing != step.missing || errors.Is(err, holdfast.ErrUnavailable) != step.missing {
			t.Errorf("%s: %+v, %v", step.name, h, err)
		}
	}
}

func TestRecoveryOfAGlobalVolumeLeavesOtherNodesAlone(t *testing.T) {
	r := newRig(t)
	if err := r.b.Volumes.Create(holdfast.Volume{Name: "cache"}); err != nil {
		t.Fatal(err)
	}
	r.put(&holdfast.VolumeBinding{Volume: "cache", Node: "a", PerNode: true, Epoch: 1})
	r.look()
	if _, err := r.b.Volumes.Inspect("cache"); err != nil {
		t.Error(err)
	}
}
