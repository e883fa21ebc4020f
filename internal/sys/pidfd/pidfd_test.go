//go:build linux

package pidfd

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// sleeper starts a sleeping process. The channel is closed once it has been reaped.
func sleeper(t *testing.T) (pid int, reaped chan struct{}) {
	t.Helper()
	cmd := exec.Command("sleep", "1000")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	reaped = make(chan struct{})
	go func() {
		defer close(reaped)
		_ = cmd.Wait()
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		<-reaped
	})
	return cmd.Process.Pid, reaped
}

func TestWaitAndTerminate(t *testing.T) {
	pid, reaped := sleeper(t)
	p, err := Open(pid)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	why := errors.New("enough")
	ctx, cancel := context.WithCancelCause(t.Context())
	time.AfterFunc(10*time.Millisecond, func() { cancel(why) })
	if err := p.Wait(ctx); !errors.Is(err, why) {
		t.Errorf("wait for one that runs on: %v", err)
	}
	waited := make(chan error, 1)
	go func() { waited <- p.Wait(t.Context()) }()
	if err := Terminate(t.Context(), pid); err != nil {
		t.Errorf("end: %v", err)
	}
	if err := <-waited; err != nil {
		t.Errorf("wait for one that ended: %v", err)
	}
	<-reaped
	if err := p.Signal(0); !errors.Is(err, os.ErrProcessDone) {
		t.Errorf("signal one that is gone: %v", err)
	}
	if _, err := Open(pid); !errors.Is(err, os.ErrProcessDone) {
		t.Errorf("open one that is gone: %v", err)
	}
	if err := Terminate(t.Context(), pid); err != nil {
		t.Errorf("end one that is gone: %v", err)
	}
}

func TestListenerPID(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	if _, err := Listener(t.Context(), socket); err == nil {
		t.Error("nobody listens, and no error")
	}
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if pid, err := Listener(t.Context(), socket); pid != os.Getpid() || err != nil {
		t.Errorf("%d listens (%v), want %d", pid, err, os.Getpid())
	}
}
