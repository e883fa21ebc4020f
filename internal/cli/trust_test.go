package cli

import (
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTrustPrint(t *testing.T) {
	r := newRig(t)
	dir := t.TempDir()
	if err := os.MkdirAll(filepath.Join(dir, "gateway/own"), 0o700); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("unix", filepath.Join(dir, "gateway/own/gateway.sock"))
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Path != "/local-root.pem" {
			http.NotFound(w, req)
			return
		}
		w.Write([]byte("ROOT\n"))
	})}
	go srv.Serve(l)
	t.Cleanup(func() { srv.Close() })
	if out := r.ok("trust", "--print", "--socket", filepath.Join(dir, "api.sock")); out != "ROOT\n" {
		t.Errorf("printed %q", out)
	}
	got := r.run("trust", "--print", "--socket", filepath.Join(t.TempDir(), "api.sock"))
	if got.code == 0 || !strings.Contains(got.errout, "cannot reach the gateway") {
		t.Errorf("without a gateway: %d %s", got.code, got.errout)
	}
}
