package server_test

import (
	"context"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// connectEnv makes the test binary send one request to the given socket and print the result.
const connectEnv = "HOLDFAST_TEST_CONNECT"

func TestMain(m *testing.M) {
	if socket := os.Getenv(connectEnv); socket != "" {
		os.Exit(connectOnce(socket))
	}
	os.Exit(m.Run())
}

func connectOnce(socket string) int {
	hc := http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", socket)
	}}}
	resp, err := hc.Get("http://agent/v1/info")
	if err != nil {
		os.Stdout.WriteString("refused")
		return 0
	}
	defer resp.Body.Close()
	os.Stdout.WriteString("answered")
	return 0
}

func connectAs(t *testing.T, user syscall.Credential, socket string) string {
	t.Helper()
	self, err := os.ReadFile("/proc/self/exe")
	check(t, err)
	dir, err := os.MkdirTemp("", "connect")
	check(t, err)
	defer os.RemoveAll(dir)
	check(t, os.Chmod(dir, 0o755))
	program := dir + "/connect"
	check(t, os.WriteFile(program, self, 0o755))
	cmd := exec.Command(program)
	cmd.Env = []string{connectEnv + "=" + socket}
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &user}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("connect as %v: %v: %s", user, err, out)
	}
	return strings.TrimSpace(string(out))
}
