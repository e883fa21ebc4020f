package cli

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/server/servertest"
)

// stopEnv makes the test binary run as an agent. Its value is the API socket path.
const stopEnv = "HOLDFAST_TEST_AGENT"

// TestStandInAgent is no test: it is the process that TestAgentStop stops.
func TestStandInAgent(t *testing.T) {
	socket := os.Getenv(stopEnv)
	if socket == "" {
		return
	}
	srv, err := server.New(servertest.Start(t).Config())
	if err != nil {
		t.Fatal(err)
	}
	l, err := server.Listen(socket)
	if err != nil {
		t.Fatal(err)
	}
	os.Stdout.WriteString("up\n")
	srv.Serve(t.Context(), l)
}

// TestAgentStop: the process that is stopped is the one that listens, whatever PID it names (the stand-in says 42).
func TestAgentStop(t *testing.T) {
	r := newRig(t)
	socket := filepath.Join(t.TempDir(), "api.sock")
	cmd := exec.Command("/proc/self/exe", "-test.run=^TestStandInAgent$")
	cmd.Env = append(os.Environ(), stopEnv+"="+socket, "TMPDIR="+t.TempDir()) // it is killed, and removes nothing
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := out.Read(make([]byte, 3)); err != nil {
		t.Fatal(err)
	}
	r.vars["HOLDFAST_SOCKET"] = socket
	if out := r.ok("agent", "stop"); out != "the agent has stopped\n" {
		t.Errorf("stop printed %q", out)
	}
	if err := cmd.Wait(); err == nil || err.Error() != "signal: terminated" {
		t.Errorf("the agent ended with %v", err)
	}
	if got := r.run("agent", "stop"); got.code != command.ExitUnavailable {
		t.Errorf("stop of none: %d %s", got.code, got.errout)
	}
}
