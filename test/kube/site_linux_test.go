package kube

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/test/hub"
	"github.com/holdfast/holdfast/test/netlab"
)

// site is an app's directory, and a cluster with either engine to run it on.
type site struct {
	*testing.T
	dir  string
	cli  func(dir string, args ...string) *exec.Cmd
	dial func(ctx context.Context, port string) (net.Conn, error) // to a gateway
}

// native starts a cluster of one machine.
func native(t *testing.T) site {
	n := netlab.New(t, "native")
	n.StartAgent()
	return nativeSite(t, n)
}

func nativeSite(t *testing.T, n *netlab.Node) site {
	return site{
		T: t,
		cli: func(dir string, args ...string) *exec.Cmd {
			return n.Command("env", append([]string{"-C", cmp.Or(dir, "/"), "HOLDFAST_SOCKET=" + n.Socket(), "HOLDFAST_CONTEXT=local", netlab.Binary(t)}, args...)...)
		},
		dial: func(ctx context.Context, port string) (net.Conn, error) { return n.Dial(ctx, "tcp", "127.0.0.1:"+port) },
	}
}

// namespace is that of the tests' installation.
const namespace = "holdfast-test"

// install installs Holdfast, unless an earlier test has. Without flags, it uses the cluster's registry.
func (l lab) install(flags ...string) site {
	l.Helper()
	s := site{T: l.T, cli: func(dir string, args ...string) *exec.Cmd {
		cmd := l.command(netlab.Binary(l), args...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "KUBECONFIG="+l.kubeconfig, "XDG_CONFIG_HOME="+l.config, "HOLDFAST_CONTEXT=")
		return cmd
	}}
	if len(flags) == 0 {
		flags = []string{"--registry", l.pushTo}
	}
	if l.kubectl("get statefulsets -o name -n "+namespace) == "" {
		s.run("kube install -n "+namespace, flags...)
	}
	address := strings.Fields(l.kubectl("get service holdfast -n "+namespace, "-o", "jsonpath={.status.loadBalancer.ingress[0]['ip','hostname']} {.spec.clusterIP}"))[0]
	s.dial = func(ctx context.Context, port string) (net.Conn, error) {
		return inNetwork(l, func() (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(address, port))
		})
	}
	l.Cleanup(func() {
		if l.Failed() {
			l.Log(l.kubectl("get pods -A -o wide -l holdfast.installation"))
			l.Log(try(l.command("kubectl", "logs", "-n", namespace, "statefulset/holdfast", "--all-pods", "--all-containers", "--tail=12")))
		}
	})
	return s
}

// withServers imports the stand-ins for Docker Hub's images, which the lab's pods cannot reach.
func (l lab) withServers(s site) site {
	if l.dir != "" {
		saved, err := hub.Save(l.Context(), l.imageCache(), l.TempDir())
		l.check(err)
		s.run("image import", saved)
	}
	return s
}

// app returns s for the app in dir, which is removed with its volumes when the test ends.
func (s site) app(dir string) site {
	s.dir, _ = filepath.Abs(dir)
	s.Cleanup(func() {
		if s.Failed() {
			s.Log(s.try("ps -a"))
			events, _ := s.try("events --since 2m")
			s.Log(events[max(len(events)-4000, 0):])
			s.Log(s.try("logs --tail 15"))
		}
		if out, code := s.try("down -v"); code != 0 && !strings.Contains(out, "no app") {
			s.Errorf("down: %s", out)
		}
	})
	return s
}

// try runs the CLI with the words of line, and returns all its output. Leading words of the form NAME=value set its environment.
func (s site) try(line string, more ...string) (output string, code int) {
	s.Helper()
	words, env := strings.Fields(line), []string{"NO_COLOR=1"}
	for strings.Contains(words[0], "=") {
		words, env = words[1:], append(env, words[0])
	}
	cmd := s.cli(s.dir, append(words, more...)...)
	if cmd.Env == nil {
		cmd.Env = os.Environ()
	}
	var out bytes.Buffer
	cmd.Env, cmd.Stdout, cmd.Stderr = append(cmd.Env, env...), &out, &out
	if err := cmd.Start(); err != nil {
		s.Fatal(err)
	}
	defer time.AfterFunc(30*time.Minute, func() { cmd.Process.Kill() }).Stop()
	cmd.Wait()
	return out.String(), cmd.ProcessState.ExitCode()
}

func (s site) run(line string, more ...string) string {
	s.Helper()
	out, code := s.try(line, more...)
	if code != 0 {
		s.Fatalf("holdfast %s %q: exit code %d\n%s", line, more, code, out)
	}
	return out
}

func matches(text, pattern string) error {
	if !regexp.MustCompile(pattern).MatchString(text) {
		return fmt.Errorf("no match for %s in:\n%s", pattern, text)
	}
	return nil
}

// await repeats a command until its output matches pattern.
func (s site) await(line, pattern string) {
	s.Helper()
	eventually(s.T, line, func() error {
		out, _ := s.try(line)
		return matches(out, pattern)
	})
}

// client returns a client that opens a connection to the gateways for each request.
func (s site) client() *http.Client {
	return &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
		_, port, _ := net.SplitHostPort(address)
		return s.dial(ctx, port)
	}}}
}

// request sends "METHOD /path [HEADER VALUE...]", and returns "STATUS body". An error is returned as its text.
func request(ctx context.Context, client *http.Client, line string) string {
	words := strings.Fields(line)
	req, _ := http.NewRequestWithContext(ctx, words[0], "http://gateway"+words[1], nil)
	if len(words) > 2 {
		req.Header.Set(words[2], strings.Join(words[3:], " "))
	}
	resp, err := client.Do(req)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%d %s", resp.StatusCode, body)
}

// expect repeats a request until the response matches pattern.
func (s site) expect(line, pattern string) {
	s.Helper()
	eventually(s.T, line, func() error { return matches(request(s.Context(), s.client(), line), pattern) })
}
