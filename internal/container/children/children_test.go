//go:build linux

package children

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestReap has a child of ours and an orphan die, the orphan first and last: the orphan is reaped, and the child is left
// to whoever waits for it.
func TestReap(t *testing.T) {
	if err := Adopt(); err != nil {
		t.Fatal(err)
	}
	var s Set
	ctx, stop := context.WithCancel(t.Context())
	var reaper sync.WaitGroup
	reaper.Go(func() { s.Reap(ctx) })
	defer reaper.Wait()
	defer stop()
	for range 50 {
		// The shell ends with status 3 after it left a process behind, which ends when its standard input does.
		cmd := exec.Command("/bin/sh", "-c", `cat <&3 >/dev/null & echo $!; exit 3`)
		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		theirs, ours, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		cmd.ExtraFiles = []*os.File{theirs}
		born := s.Birth()
		err = cmd.Start()
		if err == nil {
			s.Add(cmd.Process.Pid)
		}
		born()
		if err != nil {
			t.Fatal(err)
		}
		line, err := bufio.NewReader(out).ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		orphan, err := strconv.Atoi(strings.TrimSpace(line))
		if err != nil {
			t.Fatal(err)
		}
		pidfd, err := unix.PidfdOpen(orphan, 0)
		if err != nil {
			t.Fatal(err)
		}
		theirs.Close()
		ours.Close()
		if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 3 {
			t.Fatalf("our child was reaped by another: %v", err)
		}
		s.Remove(cmd.Process.Pid)
		for deadline := time.Now().Add(30 * time.Second); ; {
			// ESRCH: it is not even a zombie any more. A signal to a zombie is no error.
			if err := unix.PidfdSendSignal(pidfd, 0, nil, 0); err == unix.ESRCH {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("orphan %d was not reaped", orphan)
			}
			time.Sleep(time.Millisecond) // the poll of a condition
		}
		unix.Close(pidfd)
	}
}
