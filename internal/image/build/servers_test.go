package build

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// running is a server in namespaces of its own, on the root file system of an image.
type running struct {
	t    *testing.T
	pid  int // of the server on this machine
	wait chan error
}

// start runs argv on a writable copy of the image src makes.
func start(t *testing.T, src holdfast.DebianSource, argv ...string) *running {
	t.Helper()
	needMmdebstrap(t)
	testenv.Root(t)
	_, img := importInto(t, holdfast.ImageSource{Ref: "holdfast.local/test/server", Debian: &src}, Options{CacheDir: sharedCache})
	work := t.TempDir()
	for _, sub := range []string{"upper", "work", "root", "lower"} {
		if err := os.Mkdir(filepath.Join(work, sub), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	lower := filepath.Join(work, "lower")
	mount := fmt.Sprintf("mount -t erofs -o ro %s %s", img.EROFS, lower)
	if img.EROFS == "" {
		mount = fmt.Sprintf("mount --bind %s %s", img.Dirs[0], lower)
	}
	script := fmt.Sprintf(`set -e; ip link set lo up; cd %[1]s; %[2]s
		mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay root
		mount -t proc proc root/proc; mount -t tmpfs tmpfs root/dev/shm
		exec chroot root "$@"`, work, mount)
	cmd := exec.Command("unshare", append([]string{"--mount", "--net", "--pid", "--fork", "--kill-child", "sh", "-c", script, "sh"}, argv...)...)
	log, err := os.Create(filepath.Join(work, "log"))
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	r := &running{t: t, wait: make(chan error, 1)}
	go func() { r.wait <- cmd.Wait() }()
	t.Cleanup(func() {
		if t.Failed() {
			text, _ := os.ReadFile(log.Name())
			t.Logf("server's output:\n%s", text)
		}
		cmd.Process.Kill()
	})
	r.pid = childOf(t, cmd.Process.Pid)
	return r
}

// childOf waits for the only child of pid.
func childOf(t *testing.T, pid int) int {
	t.Helper()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for range 1000 {
		data, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))
		var child int
		if n, _ := fmt.Sscan(string(data), &child); err == nil && n == 1 {
			return child
		}
		<-tick.C
	}
	t.Fatal("the server did not start")
	return 0
}

// dial connects inside the server's network namespace.
func (r *running) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	runtime.LockOSThread() // never unlocked: the thread ends with its goroutine
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", r.pid))
	if err != nil {
		return nil, err
	}
	defer ns.Close()
	if err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET); err != nil {
		return nil, err
	}
	return (&net.Dialer{}).DialContext(ctx, network, addr)
}

// dialAsync runs dial in a separate goroutine.
func (r *running) dialAsync(ctx context.Context, network, addr string) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	done := make(chan result)
	go func() {
		conn, err := r.dial(ctx, network, addr)
		done <- result{conn, err}
	}()
	res := <-done
	return res.conn, res.err
}

// eventually calls f until it succeeds.
func (r *running) eventually(what string, f func() error) {
	r.t.Helper()
	var err error
	for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); {
		if err = f(); err == nil {
			return
		}
		select {
		case exit := <-r.wait:
			r.t.Fatalf("%s: the server ended: %v", what, exit)
		case <-time.After(50 * time.Millisecond):
		}
	}
	r.t.Fatalf("%s: %v", what, err)
}

func (r *running) get(path string) string {
	r.t.Helper()
	client := &http.Client{Transport: &http.Transport{DialContext: r.dialAsync, DisableKeepAlives: true}}
	var body string
	r.eventually("GET "+path, func() error {
		resp, err := client.Get("http://127.0.0.1" + path)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		data, err := io.ReadAll(resp.Body)
		if err == nil && resp.StatusCode != http.StatusOK {
			err = fmt.Errorf("%s: %s", resp.Status, data)
		}
		body = string(data)
		return err
	})
	return body
}

// TestPackagedConfigurationsRun starts nginx and Apache as their packages configure them.
func TestPackagedConfigurationsRun(t *testing.T) {
	r := start(t, holdfast.DebianSource{Packages: []string{"nginx-light"}}, "nginx", "-g", "daemon off;")
	if body := r.get("/"); !strings.Contains(body, "nginx") {
		t.Errorf("page is %q", body)
	}
	r = start(t, holdfast.DebianSource{Packages: []string{"apache2"}}, "apachectl", "-DFOREGROUND")
	if body := r.get("/"); !strings.Contains(body, "Apache2") {
		t.Errorf("page is %q", body)
	}
}
