//go:build linux

package oci

import (
	"errors"
	"os"
	"syscall"

	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// openPID opens the process pid if it started at startTime; 0 matches any time. It returns nil if
// that process is gone.
func openPID(pid int, startTime uint64) (*pidfd.Process, error) {
	p, err := pidfd.Open(pid)
	if errors.Is(err, os.ErrProcessDone) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if s, err := pidfd.ReadStat(pid); err != nil || startTime != 0 && s.StartTime != startTime {
		p.Close()
		return nil, nil
	}
	return p, nil
}

// waitPID waits for the process to exit and returns its code, as pidfd.Exit does. It fails if p is
// closed.
func waitPID(p *pidfd.Process, pid int, startTime uint64) (code int, err error) {
	err = p.Until(func(fd int) (over bool) {
		code, over = pidfd.Exit(fd, pid, startTime)
		return over
	})
	return code, err
}

// sendSignal sends sig to p.
func sendSignal(p *pidfd.Process, sig syscall.Signal) error {
	err := p.Signal(sig)
	if errors.Is(err, os.ErrProcessDone) || errors.Is(err, os.ErrClosed) {
		return holdfast.Errorf(holdfast.ErrNotFound, "the process has exited")
	}
	return err
}
