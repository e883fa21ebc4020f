package build

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

func folder(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, content := range files {
		at := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(at), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(at, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func buildSite(t *testing.T, dir string) (Result, error) {
	t.Helper()
	src := holdfast.ImageSource{Ref: "holdfast.local/app/web", Site: &holdfast.SiteSource{Dir: dir}}
	return Build(t.Context(), src, Options{CacheDir: t.TempDir()})
}

func TestSiteIsPacked(t *testing.T) {
	testenv.Root(t)
	dir := folder(t, map[string]string{
		"index.html": "home", "a/b.css": "x", ".env": "secret", ".git/config": "secret", ".well-known/security.txt": "mail", "empty": "",
	})
	if err := os.Symlink("index.html", filepath.Join(dir, "home.html")); err != nil {
		t.Fatal(err)
	}
	res, err := buildSite(t, dir)
	if err != nil {
		t.Fatal(err)
	}
	root := unpackedRoot(t, res)
	var list holdfast.Site
	data, err := os.ReadFile(filepath.Join(root, holdfast.SiteManifest))
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(data, &list); err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, f := range list.Files {
		names = append(names, f.Path)
		content, err := os.ReadFile(filepath.Join(root, holdfast.SiteFiles, f.Path))
		if err != nil || int64(len(content)) != f.Size {
			t.Errorf("%s: %d bytes, the list says %d; %v", f.Path, len(content), f.Size, err)
		}
	}
	if got := strings.Join(names, " "); got != ".well-known/security.txt a/b.css empty home.html index.html" {
		t.Errorf("the site has %s", got)
	}
}

// unpackedRoot imports a built image and returns the directory that it was unpacked to.
func unpackedRoot(t *testing.T, res Result) string {
	t.Helper()
	store, err := image.Open(t.TempDir(), image.Options{PlainDirs: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	f, err := os.Open(res.Path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	img, err := store.Import(t.Context(), io.Reader(f), res.Ref, nil)
	if err != nil {
		t.Fatal(err)
	}
	return img.Dirs[0]
}

func TestSiteTagIgnoresTimestamps(t *testing.T) {
	dir := folder(t, map[string]string{"index.html": "home"})
	first, err := buildSite(t, dir)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(filepath.Join(dir, "index.html"), time.Unix(1, 0), time.Unix(1, 0)); err != nil {
		t.Fatal(err)
	}
	if again, err := buildSite(t, dir); err != nil || again.Ref != first.Ref {
		t.Errorf("another time makes another site: %s, %s, %v", first.Ref, again.Ref, err)
	}
	if err := os.WriteFile(filepath.Join(dir, "index.html"), []byte("away"), 0o600); err != nil {
		t.Fatal(err)
	}
	if other, err := buildSite(t, dir); err != nil || other.Ref == first.Ref {
		t.Errorf("another content makes the same site %s; %v", other.Ref, err)
	}
}

func TestSiteRejectsInvalidFiles(t *testing.T) {
	out := folder(t, map[string]string{"index.html": "home"})
	if err := os.Symlink("/etc/passwd", filepath.Join(out, "users.txt")); err != nil {
		t.Fatal(err)
	}
	if _, err := buildSite(t, out); err == nil || !strings.Contains(err.Error(), "users.txt") {
		t.Errorf("a link out of the folder: %v", err)
	}
	for what, dir := range map[string]string{"no files": folder(t, map[string]string{".env": "x"}), "no folder": "/nonexistent"} {
		if _, err := buildSite(t, dir); !errors.Is(err, holdfast.ErrInvalid) {
			t.Errorf("%s: %v", what, err)
		}
	}
}
