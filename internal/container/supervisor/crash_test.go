//go:build linux

package supervisor

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// populate starts one container of each kind that a supervisor crash could affect.
func (w *world) populate() {
	w.start("tick", nil, "tick")
	w.start("later", nil, "catch", "7")
	w.start("meanwhile", nil, "catch", "8")
	w.start("init", func(s *container.Spec) { s.Init = true }, "catch", "9")
	w.start("stdin", func(s *container.Spec) { s.Stdin = true }, "cat")
	w.start("terminal", func(s *container.Spec) { s.OCI.Process.Terminal = true }, "resized", "21", "43")
	w.start("ended", nil, "exit", "6")
	for _, id := range []string{"later", "meanwhile", "init", "terminal"} {
		w.says(id, "ready")
	}
	w.says("tick", "3")
	w.exited("ended")
}

// check verifies populate's containers after the supervisor was replaced. before holds their
// earlier statuses.
func (w *world) check(before map[string]container.Status) {
	w.Helper()
	for _, id := range []string{"tick", "later", "init", "stdin", "terminal"} {
		if now := w.status(id); now.Phase != container.Running || now.PID != before[id].PID || !now.Started.Equal(before[id].Started) {
			w.Errorf("before %+v\nnow %+v", before[id], now)
		}
	}
	if code := w.exited("ended").ExitCode; code != 6 {
		w.Errorf("exit code of what had ended before: %d", code)
	}
	n := len(w.lines("tick"))
	w.eventually("the log grows", func() bool { return len(w.lines("tick")) > n+2 })
	for i, line := range w.lines("tick") {
		if line != fmt.Sprint(i) {
			w.Fatalf("line %d is %q: output was lost", i, line)
		}
	}
	for id, code := range map[string]int{"later": 7, "init": 9} {
		w.signal(before[id].PID, unix.SIGTERM)
		if got := w.exited(id).ExitCode; got != code {
			w.Errorf("exit code of %s: %d, want %d", id, got, code)
		}
	}
	w.checkStreams()
}

func (w *world) checkStreams() {
	w.Helper()
	conn, err := w.c.Attach(w.Context(), "stdin")
	if err != nil {
		w.Fatal(err)
	}
	defer conn.Close()
	if _, err := io.WriteString(conn.Stdin(), "hello\n"); err != nil {
		w.Fatal(err)
	}
	w.says("stdin", "hello")
	if err := conn.Stdin().Close(); err != nil {
		w.Fatal(err)
	}
	if code := w.exited("stdin").ExitCode; code != 0 {
		w.Errorf("exit code of stdin: %d", code)
	}
	tty, err := w.c.Attach(w.Context(), "terminal")
	if err != nil {
		w.Fatal(err)
	}
	defer tty.Close()
	if err := tty.Resize(21, 43); err != nil {
		w.Fatal(err)
	}
	w.exited("terminal")
	if all := strings.Join(w.lines("terminal"), "\n"); !strings.Contains(all, "terminal 21 43") {
		w.Errorf("terminal: %q", all)
	}
}

func (w *world) statuses() map[string]container.Status {
	list, err := w.c.List(w.Context())
	if err != nil {
		w.Fatal(err)
	}
	byID := map[string]container.Status{}
	for _, s := range list {
		byID[s.ID] = s
	}
	return byID
}

var kills = flag.Int("kills", 10, "at how many moments of a start TestKilledDuringAStart kills; `make run SUITE=machines` does at 100")

// After a supervisor is killed at any point during a start, the next one starts, leftovers can be
// removed, and the image is intact.
func TestKilledDuringAStart(t *testing.T) {
	w := newWorld(t)
	files := func() []string {
		found, _ := filepath.Glob(filepath.Join(w.image.Dir, "*", "*"))
		return found
	}
	whole, cut := files(), 0
	for i := range *kills {
		var began time.Time
		w.start("sound", func(*container.Spec) { began = time.Now() }, "exit", "6")
		moment := time.Since(began) * time.Duration(i) / time.Duration(*kills)
		if code := w.exited("sound").ExitCode; code != 6 {
			t.Fatalf("after %d kills a container ends with %d", i, code)
		}
		spec, pid, client := w.prewarm("victim", "tick"), w.pid(), w.c
		ctx, cancel := context.WithCancel(t.Context())
		started := make(chan error, 1)
		go func() {
			_, err := client.Start(ctx, spec)
			started <- err
		}()
		<-time.After(moment) // any delay is valid
		w.end(pid, unix.SIGKILL)
		cancel()
		if <-started != nil {
			cut++
		}
		client.Close()
		w.up()
		for id := range w.statuses() {
			if err := w.c.Remove(t.Context(), id); err != nil {
				t.Fatalf("killed after %s: %v", moment, err)
			}
		}
		if now := files(); !slices.Equal(now, whole) {
			t.Fatalf("killed after %s: the image has %q, and had %q", moment, now, whole)
		}
	}
	t.Logf("%d of %d kills came before the start was answered", cut, *kills)
}

// TestKilled checks that containers survive a killed supervisor and that the next one adopts them.
func TestKilled(t *testing.T) {
	w := newWorld(t)
	w.populate()
	sandbox, err := w.c.Prewarm(t.Context(), container.SandboxOptions{})
	if err != nil {
		t.Fatal(err)
	}
	before := w.statuses()
	old := w.c
	watched, err := old.Watch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for s := <-watched; s.ID != "tick"; s = <-watched {
	}
	first := w.pid()
	w.end(first, unix.SIGKILL)
	meanwhile, err := unix.PidfdOpen(before["meanwhile"].PID, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(meanwhile)
	w.end(before["meanwhile"].PID, unix.SIGTERM)
	w.up()
	if w.pid() == first {
		t.Fatal("the supervisor was not killed")
	}
	w.check(before)
	if code := w.exited("meanwhile").ExitCode; code != 8 {
		t.Errorf("exit code of what ended with no supervisor: %d", code)
	}
	if s := w.status(sandbox.ID); s.Phase != container.Prewarmed {
		t.Errorf("sandbox: %+v", s)
	}
	for s := range watched { // the old client's watch resumes with the new supervisor's list
		if s.ID == "later" && s.Phase == container.Exited && s.ExitCode == 7 {
			break
		}
	}
}

// TestUpgrade: the supervisor replaces its program and stays the same process.
func TestUpgrade(t *testing.T) {
	w := newWorld(t)
	w.populate()
	before := w.statuses()
	pid := w.pid()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if err := w.c.Upgrade(t.Context(), filepath.Join(w.dir, "missing")); err == nil {
		t.Error("upgrade to nothing succeeded")
	}
	broken := filepath.Join(w.dir, "broken")
	if err := os.WriteFile(broken, []byte("\x7fELF"), 0o755); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second time it does not even try
		if err := w.c.Upgrade(t.Context(), broken); !errors.Is(err, holdfast.ErrUnsupported) {
			t.Errorf("upgrade to what is no program: %v", err)
		}
	}
	binary := filepath.Join(w.dir, "new")
	data, err := os.ReadFile(exe)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(binary, data, 0o755); err != nil {
		t.Fatal(err)
	}
	was, err := w.c.hello(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := w.c.Upgrade(t.Context(), binary); err != nil {
		t.Fatal(err)
	}
	now, err := w.c.hello(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if now.PID != pid || now.Binary == was.Binary {
		t.Errorf("before %+v, now %+v", was, now)
	}
	w.check(before)
	w.signal(before["meanwhile"].PID, unix.SIGTERM)
	if code := w.exited("meanwhile").ExitCode; code != 8 {
		t.Errorf("exit code: %d", code)
	}
	// EnsureRunning brings it back to this test's build.
	w.up()
	if last, err := w.c.hello(t.Context()); err != nil || last.PID != pid || last.Binary != was.Binary {
		t.Errorf("ensured %+v, %v", last, err)
	}
}

// TestReboot checks that containers from an earlier boot are removed.
func TestReboot(t *testing.T) {
	w := newWorld(t)
	w.start("lost", nil, "sleep")
	w.start("ended", nil, "exit", "6")
	w.exited("ended")
	lost := w.status("lost")
	w.end(w.pid(), unix.SIGKILL)
	w.end(lost.PID, unix.SIGKILL)
	w.cfg.Runtime.BootID = "another"
	w.up()
	if s, ok := w.statuses()["lost"]; ok {
		t.Errorf("%+v", s)
	}
	if s := w.status("ended"); s.ExitCode != 6 {
		t.Errorf("%+v", s)
	}
	for _, pattern := range []string{
		"/sys/fs/cgroup" + w.cfg.Runtime.CgroupParent + "/sb-*", "/sys/fs/cgroup/*" + w.cfg.Runtime.CgroupParent + "/sb-*",
		filepath.Join(w.cfg.Runtime.RunDir, "pipes", "*"), filepath.Join(w.cfg.Runtime.RunDir, "boxes", "*"),
		filepath.Join(w.cfg.Runtime.Dir, "*", "upper"),
	} {
		if left, err := filepath.Glob(pattern); err != nil || len(left) > 0 {
			t.Errorf("left: %v, %v", left, err)
		}
	}
	w.start("next", nil, "exit", "5")
	if code := w.exited("next").ExitCode; code != 5 {
		t.Errorf("exit code %d", code)
	}
}

// TestFullDisk checks that an unwritable log does not block the container and later reports the
// lost lines.
func TestFullDisk(t *testing.T) {
	w := newWorld(t)
	disk := filepath.Join(w.dir, "disk")
	if err := os.Mkdir(disk, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("small", disk, "tmpfs", 0, "size=64k"); err != nil {
		t.Fatal(err)
	}
	defer unix.Unmount(disk, unix.MNT_DETACH)
	fill := filepath.Join(disk, "fill")
	if err := os.WriteFile(fill, make([]byte, 60<<10), 0o600); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(disk, "log")
	w.start("lines", func(s *container.Spec) { s.Log.Path = path }, "lines", "20000")
	if s := w.exited("lines"); s.ExitCode != 0 {
		t.Errorf("%+v", s)
	}
	w.start("tick", func(s *container.Spec) { s.Log.Path = path }, "tick")
	w.eventually("the disk has room again and the loss is told", func() bool {
		if err := os.Truncate(fill, 0); err != nil {
			t.Fatal(err)
		}
		return slices.ContainsFunc(readLog(t, path), func(e logs.Entry) bool {
			ticks, err := strconv.Atoi(e.Text)
			return err == nil && ticks > 2
		})
	})
	for _, e := range readLog(t, path) {
		if !strings.HasPrefix(e.Text, "line ") && !strings.HasPrefix(e.Text, "holdfast: ") && len(e.Text) > 4 {
			t.Errorf("torn entry %q", e.Text)
		}
	}
}

func readLog(t *testing.T, path string) (list []logs.Entry) {
	t.Helper()
	for e, err := range logs.Read(t.Context(), path, logs.Options{Tail: -1}) {
		if err != nil {
			return nil
		}
		list = append(list, e)
	}
	return list
}

func TestStoppedSupervisorIsReplaced(t *testing.T) {
	w := newWorld(t)
	w.populate()
	before, first := w.statuses(), w.pid()
	if err := unix.Kill(first, unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	// The signal is asynchronous: until all threads have stopped, the supervisor can still respond.
	if err := unix.Waitid(unix.P_PID, first, new(unix.Siginfo), unix.WSTOPPED|unix.WNOWAIT, nil); err != nil {
		t.Fatal(err)
	}
	defer func(was time.Duration) { helloTimeout = was }(helloTimeout)
	helloTimeout = 100 * time.Millisecond
	w.up()
	if got := w.statuses()["tick"]; w.pid() == first || got.PID != before["tick"].PID || got.Phase != container.Running {
		t.Errorf("the supervisor was %d and is %d, and its container is %+v", first, w.pid(), got)
	}
}
