//go:build linux

package children

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Process is a process that Exec started in a container. It implements stdio.Control.
type Process struct {
	proc *pidfd.Process
	done chan struct{} // closed when code and err are set
	code int
	err  error
}

// Follow adds the child pid to s, and reaps it in the background. It takes ownership of proc. startTime is as in pidfd.Exit.
func (s *Set) Follow(proc *pidfd.Process, pid int, startTime uint64) *Process {
	p := &Process{proc: proc, done: make(chan struct{})}
	s.Add(pid)
	go func() {
		defer close(p.done)
		defer proc.Close()
		p.code, p.err = s.Wait(proc, pid, startTime)
	}()
	return p
}

// Wait waits for the process to exit, removes it from s and returns its code, as pidfd.Exit does. It fails if proc is closed.
func (s *Set) Wait(proc *pidfd.Process, pid int, startTime uint64) (code int, err error) {
	err = proc.Until(func(fd int) (ended bool) {
		code, ended = pidfd.Exit(fd, pid, startTime)
		return ended
	})
	if err != nil {
		return 0, fmt.Errorf("wait for process %d: %w", pid, err)
	}
	s.Remove(pid)
	return code, nil
}

// Signal sends sig to proc. It returns ErrNotFound if that has been reaped or closed.
func Signal(proc *pidfd.Process, sig syscall.Signal) error {
	err := proc.Signal(sig)
	if errors.Is(err, os.ErrProcessDone) || errors.Is(err, os.ErrClosed) {
		return holdfast.Errorf(holdfast.ErrNotFound, "the process has exited")
	}
	return err
}

// Signal sends sig. It returns ErrNotFound if the process has exited.
func (p *Process) Signal(sig syscall.Signal) error { return Signal(p.proc, sig) }

// Wait returns the exit code.
func (p *Process) Wait() (int, error) {
	<-p.done
	return p.code, p.err
}

// CloseStdin does nothing, because the caller holds the pipe's only write end.
func (p *Process) CloseStdin() error { return nil }

// Close kills the process if it still runs, and waits until it is reaped.
func (p *Process) Close() error {
	if err := p.Signal(syscall.SIGKILL); err != nil && !errors.Is(err, holdfast.ErrNotFound) {
		return err
	}
	_, err := p.Wait()
	return err
}
