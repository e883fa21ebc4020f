package consoletest

import (
	"bufio"
	"context"
	"net"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/pkg/api"
)

// Dialer connects from inside another network namespace.
type Dialer func(ctx context.Context, network, address string) (net.Conn, error)

// Start starts cmd, which runs `holdfast console` in dial's network. It returns the login link, with its port forwarded.
func Start(t *testing.T, dial Dialer, cmd *exec.Cmd) string {
	t.Helper()
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	line, _ := bufio.NewReader(out).ReadString('\n')
	link, err := url.Parse(strings.TrimSpace(line))
	if err != nil || link.Host == "" {
		t.Fatalf("holdfast console printed %q", line)
	}
	link.Host = Forward(t, dial, link.Host)
	return link.String()
}

// Forward returns an address in the test's network that leads to address in dial's, as ssh -L does.
func Forward(t *testing.T, dial Dialer, address string) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			here, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer here.Close()
				if there, err := dial(t.Context(), "tcp", address); err == nil {
					defer there.Close()
					api.Join(here, there)
				}
			}()
		}
	}()
	return l.Addr().String()
}
