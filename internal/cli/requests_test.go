package cli

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/server"
)

// connectTo makes the rig's commands call handler instead of the agent.
func (r *rig) connectTo(handler http.Handler) {
	r.t.Helper()
	socket := filepath.Join(r.t.TempDir(), "api.sock")
	l, err := server.Listen(socket)
	if err != nil {
		r.t.Fatal(err)
	}
	srv := &http.Server{Handler: handler}
	go srv.Serve(l)
	r.t.Cleanup(func() { srv.Close() })
	r.vars["HOLDFAST_SOCKET"] = socket
}

func TestConsoleNamesAnOldAgent(t *testing.T) {
	r := newRig(t)
	r.connectTo(http.NotFoundHandler())
	if got := r.run("console", "--listen", "127.0.0.1:0"); !strings.Contains(got.errout, "too old for the console") {
		t.Errorf("exit code %d: %s", got.code, got.errout)
	}
}
