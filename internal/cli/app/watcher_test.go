package app

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/fsnotify/fsnotify"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// TestWatchDirectoryThatComesBack covers directories that Git removes and recreates.
func TestWatchDirectoryThatComesBack(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "src")
	file := filepath.Join(dir, "sub/a")
	put := func(text string) {
		t.Helper()
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	put("1")
	rule, err := newWatchRule("web", holdfast.WatchRule{Path: dir, Action: "sync", Target: "/data"}, holdfast.ImageSource{})
	if err != nil {
		t.Fatal(err)
	}
	files, err := newWatcher([]*watchRule{rule})
	if err != nil {
		t.Fatal(err)
	}
	defer files.notify.Close()
	next := func(want string) []string {
		t.Helper()
		changed, err := files.next(t.Context())
		if err != nil || !slices.Contains(changed, want) {
			t.Fatalf("%q changed, %v; want %s", changed, err, want)
		}
		return changed
	}
	files.notify.Errors = make(chan error, 1)
	files.notify.Errors <- fsnotify.ErrEventOverflow
	next(file) // reported although it did not change
	if err := os.Rename(dir, dir+".old"); err != nil {
		t.Fatal(err)
	}
	gone := next(dir)
	w := &watch{rules: files.rules, synced: map[string]map[string]string{"web": {}}}
	if err := w.take(t.Context(), gone); err != nil || len(w.synced["web"]) > 0 {
		t.Errorf("replicas are to lose %v, %v", w.synced["web"], err)
	}
	put("2")
	next(file)
	put("3")
	next(file)
}
