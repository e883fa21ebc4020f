package manager

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/image"
)

// A node copies the images that another has built or imported, under any name, but none that a
// registry has.
func TestWhatNoRegistryHasIsKept(t *testing.T) {
	open := func() *image.Store {
		t.Helper()
		s, err := image.Open(t.TempDir(), image.Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Close() })
		return s
	}
	bring := func(to *image.Store, ref string) (pinned string) {
		t.Helper()
		img, err := to.Import(t.Context(), rootWith(t, strings.Map(func(r rune) rune { return max(r, 'a') }, ref)), ref, nil)
		if err != nil {
			t.Fatal(err)
		}
		return ref + "@" + img.Digest
	}
	serve := func(h http.Handler) string {
		server := httptest.NewServer(h)
		t.Cleanup(server.Close)
		return server.URL
	}
	published, there, here := open(), open(), open()
	registry := strings.TrimPrefix(serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		answer := httptest.NewRecorder()
		published.ReadOnly().ServeHTTP(answer, r)
		for name, values := range answer.Header() {
			if !strings.HasPrefix(name, "Holdfast-") { // other registries do not know it
				w.Header()[name] = values
			}
		}
		w.WriteHeader(answer.Code)
		w.Write(answer.Body.Bytes())
	})), "http://")
	pulled := bring(published, registry+"/lib/app:1")
	if _, err := there.Pull(t.Context(), pulled, image.PullOptions{}); err != nil {
		t.Fatal(err)
	}
	peer := image.Peer{Name: "there", URL: serve(there.ReadOnly()), Transport: http.DefaultTransport}
	images := Manager{store: here, pins: &pins{}, peers: func() []image.Peer { return []image.Peer{peer} }}
	for _, tt := range []struct {
		what, ref string
		kept      bool
	}{
		{"built", bring(there, "holdfast.local/shop/web:"+strings.Repeat("a", 32)), true},
		{"built under a name of its own", bring(there, "ghcr.io/me/web:"+strings.Repeat("a", 32)), true},
		{"imported", bring(there, "tools:1"), true},
		{"pulled", pulled, false},
	} {
		if err := images.EnsureCopy(t.Context(), tt.ref); err != nil {
			t.Errorf("%s: %v", tt.what, err)
		}
		if _, err := here.Get(t.Context(), tt.ref); (err == nil) != tt.kept {
			t.Errorf("%s: a copy is here: %v", tt.what, err == nil)
		}
	}
}
