//go:build linux

package pidfd

import (
	"bufio"
	"errors"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// exitOf waits for a process that started at startTime to exit, and returns its code.
func exitOf(t *testing.T, p *Process, pid int, startTime uint64) (code int) {
	t.Helper()
	if err := p.Until(func(fd int) (ended bool) { code, ended = Exit(fd, pid, startTime); return ended }); err != nil {
		t.Fatal(err)
	}
	return code
}

func TestExitCodes(t *testing.T) {
	for name, tc := range map[string]struct {
		script string
		want   int
	}{
		"a child's":      {`read line; exit 3`, 3},
		"a killed one's": {`read line; kill -9 $$`, 128 + 9},
	} {
		t.Run(name, func(t *testing.T) {
			cmd := exec.Command("sh", "-c", tc.script)
			in, err := cmd.StdinPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			pid := cmd.Process.Pid
			stat, err := ReadStat(pid)
			if err != nil || stat.StartTime == 0 {
				t.Fatalf("%+v, %v", stat, err)
			}
			p, err := Open(pid)
			if err != nil {
				t.Fatal(err)
			}
			defer p.Close()
			if err := p.Use(func(fd int) error {
				if code, ended := Exit(fd, pid, stat.StartTime); ended {
					t.Errorf("it runs, and has ended with %d", code)
				}
				return nil
			}); err != nil {
				t.Fatal(err)
			}
			in.Close()
			if code := exitOf(t, p, pid, stat.StartTime); code != tc.want {
				t.Errorf("exit code %d, want %d", code, tc.want)
			}
			if _, err := ReadStat(pid); err == nil {
				t.Error("it was not reaped")
			}
		})
	}
}

// The grandchild is never reaped, so it stays a zombie. It reads descriptor 3, because a shell does
// not give background jobs its stdin.
func TestExitCodeOfNonChild(t *testing.T) {
	cmd := exec.Command("sh", "-c", `exec 3<&0; (read line <&3; exit 7) & echo $!; exec sleep 1000`)
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(line))
	if err != nil {
		t.Fatal(err)
	}
	p, err := Open(pid)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	stat, err := ReadStat(pid)
	if err != nil {
		t.Fatal(err)
	}
	if err := p.Use(func(fd int) error { _, _, err := Reap(fd, unix.WNOHANG); return err }); !errors.Is(err, unix.ECHILD) {
		t.Errorf("reap another's child: %v", err)
	}
	in.Close()
	if code := exitOf(t, p, pid, stat.StartTime); code != 7 {
		t.Errorf("exit code %d", code)
	}
}
