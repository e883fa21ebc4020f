//go:build linux

package oci

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/containertest"
)

// crashEnv makes the test binary use a runtime until it is killed. It holds the program, directory,
// image and parent cgroup.
const crashEnv = "HOLDFAST_TEST_CRASH"

func TestMain(m *testing.M) {
	if args := os.Getenv(crashEnv); args != "" {
		if err := churn(strings.Split(args, "\n")); err != nil {
			fmt.Println("error", err)
			os.Exit(1)
		}
	}
	os.Exit(m.Run())
}

// testCgroup returns a parent cgroup unique to this run, so that a killed run's leftovers do not
// interfere.
func testCgroup(name string) string { return fmt.Sprintf("/holdfast-test-%s-%d", name, os.Getpid()) }

// churn starts containers forever and prints each started container's ID.
func churn(args []string) error {
	r, err := New(Config{Program: args[0], Dir: args[1], CgroupParent: args[3]})
	if err != nil {
		return err
	}
	for i := 0; ; i++ {
		sandbox, err := r.Prewarm(context.Background(), container.SandboxOptions{})
		if err != nil {
			return err
		}
		config := container.DefaultSpec()
		config.Process.Args = []string{"/bin/prog", "ignore"}
		id := fmt.Sprintf("c%d-%d", os.Getpid(), i)
		_, err = r.Start(context.Background(), container.Spec{
			ID: id, Sandbox: sandbox.ID, OCI: config, Rootfs: container.Rootfs{Dirs: []string{args[2]}},
		})
		if err != nil {
			return err
		}
		fmt.Println("started", id)
	}
}

// TestCrash repeatedly kills a process that uses the runtime, reusing its state. The next runtime
// must list all acknowledged containers as running, and removing everything it lists must leave
// nothing behind.
func TestCrash(t *testing.T) {
	needs(t, "crun")
	image := containertest.NewImage(t).Dir
	dir := filepath.Join(t.TempDir(), "oci")
	acknowledged := map[string]bool{}
	for range 6 {
		for _, id := range untilKilled(t, dir, image) {
			acknowledged[id] = true
		}
	}
	r, err := New(Config{Program: "crun", Dir: dir, CgroupParent: testCgroup("crash")})
	if err != nil {
		t.Fatal(err)
	}
	list, err := r.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range list {
		if s.Phase == container.Running {
			delete(acknowledged, s.ID)
		}
		if err := r.Remove(t.Context(), s.ID); err != nil {
			t.Errorf("remove %s: %v", s.ID, err)
		}
	}
	if len(acknowledged) > 0 {
		t.Errorf("lost: %v", acknowledged)
	}
	if err := r.Close(); err != nil {
		t.Error(err)
	}
	nothingLeft(t, dir)
}

// untilKilled runs churn until a moment after its first container and returns what it started.
func untilKilled(t *testing.T, dir, image string) (started []string) {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), crashEnv+"="+strings.Join([]string{"crun", dir, image, testCgroup("crash")}, "\n"))
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		id, ok := strings.CutPrefix(lines.Text(), "started ")
		if !ok {
			t.Error(lines.Text())
			continue
		}
		if started = append(started, id); len(started) == 1 {
			kill := time.AfterFunc(time.Duration(rand.IntN(400))*time.Millisecond, func() { _ = cmd.Process.Kill() })
			defer kill.Stop()
		}
	}
	_ = cmd.Wait() // killed
	return started
}

func nothingLeft(t *testing.T, dir string) {
	t.Helper()
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
	}
	if n := strings.Count(string(mounts), dir); n > 0 {
		t.Errorf("%d mounts are left", n)
	}
	for _, sub := range []string{"box", "net"} {
		entries, err := os.ReadDir(filepath.Join(dir, sub))
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			t.Errorf("%s/%s is left", sub, e.Name())
		}
	}
	removeCgroups(t, testCgroup("crash"))
}

// TestTornState opens a runtime over state that a crash or disk fault made unreadable.
func TestTornState(t *testing.T) {
	needs(t, "runc")
	dir := filepath.Join(t.TempDir(), "oci")
	for name, text := range map[string]string{"empty": "", "torn": `{"boot":"x","status":{"id":"to`, "other": `{"boot":"another boot","status":{"id":"y"}}`} {
		if err := os.MkdirAll(filepath.Join(dir, "box", name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, "box", name, "state.json"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.MkdirAll(filepath.Join(dir, "box", "bare"), 0o700); err != nil {
		t.Fatal(err)
	}
	r, err := New(Config{Program: "runc", Dir: dir, CgroupParent: testCgroup("crash")})
	if err != nil {
		t.Fatal(err)
	}
	if list, err := r.List(t.Context()); err != nil || len(list) != 0 {
		t.Errorf("%v %v", list, err)
	}
	if err := r.Close(); err != nil {
		t.Error(err)
	}
	nothingLeft(t, dir)
}

// A create command outlives the process that started it. The next runtime must end it before it
// removes the container.
func TestOrphanedCreate(t *testing.T) {
	needs(t, "crun")
	dir := filepath.Join(t.TempDir(), "oci")
	if err := os.MkdirAll(filepath.Join(dir, "box", "half"), 0o700); err != nil {
		t.Fatal(err)
	}
	command := func(id string) *exec.Cmd {
		cmd := exec.Command("sh", "-c", "read line", "crun", "--root", filepath.Join(dir, "run"), "create", id)
		if _, err := cmd.StdinPipe(); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		return cmd
	}
	orphan, other := command("half"), command("other")
	r, err := New(Config{Program: "crun", Dir: dir, CgroupParent: testCgroup("orphan")})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	for cmd, want := range map[*exec.Cmd]string{orphan: "signal: killed", other: "signal: terminated"} {
		_ = cmd.Process.Signal(syscall.SIGTERM) // has no effect on a process that New killed
		if err := cmd.Wait(); err == nil || err.Error() != want {
			t.Errorf("%v ended with %v, want %s", cmd.Args, err, want)
		}
	}
}
