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

// TestReap checks that orphans are reaped and that a registered child is left for its waiter.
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
		// The shell exits with status 3 and leaves an orphan, which exits when its input closes.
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
		born := s.BeginFork()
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
			// ESRCH means that it was reaped. Signaling a zombie succeeds.
			if err := unix.PidfdSendSignal(pidfd, 0, nil, 0); err == unix.ESRCH {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("orphan %d was not reaped", orphan)
			}
			time.Sleep(time.Millisecond) // polling
		}
		unix.Close(pidfd)
	}
}
