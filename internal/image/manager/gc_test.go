package manager

import (
	"archive/tar"
	"bytes"
	"context"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/registry"

	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// rootWith returns a file system with one empty file. The current user owns it, so that it can be unpacked without root.
func rootWith(t *testing.T, file string) io.Reader {
	t.Helper()
	var root bytes.Buffer
	w := tar.NewWriter(&root)
	for _, name := range []string{"./", file} {
		if err := w.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Uid: os.Getuid(), Gid: os.Getgid()}); err != nil {
			t.Fatal(err)
		}
	}
	w.Close()
	return &root
}

func importImage(t *testing.T, to *image.Store, ref string) {
	t.Helper()
	if _, err := to.Import(t.Context(), rootWith(t, "of-"+strings.ReplaceAll(ref, "/", "-")), ref, nil); err != nil {
		t.Fatal(err)
	}
}

// pullImage pulls an image that only a registry has.
func pullImage(t *testing.T, to *image.Store, name string) string {
	t.Helper()
	srv := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer srv.Close()
	ref := strings.TrimPrefix(srv.URL, "http://") + "/" + name
	from, err := image.Open(t.TempDir(), image.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	importImage(t, from, ref)
	if err := from.Push(t.Context(), ref, image.Auth{}, nil); err != nil {
		t.Fatal(err)
	}
	if _, err := to.Pull(t.Context(), ref, image.PullOptions{}); err != nil {
		t.Fatal(err)
	}
	return ref
}

// Built images are removed when no release references them, and pulled ones when the disk is low.
// Tagged and recent images stay.
func TestSpareImagesAreRemoved(t *testing.T) {
	images := Manager{pins: &pins{}}
	var err error
	if images.store, err = image.Open(t.TempDir(), image.Options{}); err != nil {
		t.Fatal(err)
	}
	defer images.store.Close()
	if images.state, err = store.Open(t.Context(), mem.New()); err != nil {
		t.Fatal(err)
	}
	tag := func(digit string) string { return "shop/web:" + strings.Repeat(digit, 32) }
	for _, ref := range []string{tag("1"), tag("2"), tag("3"), "tools:1"} {
		importImage(t, images.store, ref)
	}
	pulled, renamed := pullImage(t, images.store, "nginx:1"), pullImage(t, images.store, "redis:1")
	if err := images.store.Tag(t.Context(), renamed, "cache:1"); err != nil {
		t.Fatal(err)
	}
	if err := images.store.Tag(t.Context(), tag("3"), "web:kept"); err != nil {
		t.Fatal(err)
	}
	former, err := images.store.Get(t.Context(), tag("2"))
	if err != nil {
		t.Fatal(err)
	}
	err = images.state.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
		tx.Put(&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{Image: tag("2") + "@" + former.Digest}})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	names := func(before time.Time, full bool) (names []string) {
		t.Helper()
		if _, err := images.removeUnused(context.Background(), before, full); err != nil {
			t.Fatal(err)
		}
		all, err := images.store.List(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for _, img := range all {
			names = append(names, strings.TrimPrefix(strings.TrimPrefix(img.Ref, "docker.io/"), "library/"))
		}
		return names
	}
	if got := names(time.Now().Add(-time.Hour), true); len(got) != 8 {
		t.Errorf("of new images are left %q", got)
	}
	kept := []string{"cache:1", "tools:1", "web:kept", tag("2"), renamed}
	for _, want := range [][]string{append([]string{pulled}, kept...), kept} {
		got := names(time.Now().Add(time.Hour), len(want) == len(kept))
		slices.Sort(got)
		if slices.Sort(want); !slices.Equal(got, want) {
			t.Errorf("left are %q, want %q", got, want)
		}
	}
}
