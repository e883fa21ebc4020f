//go:build linux

// Package children reaps the orphans that a subreaper process inherits (PR_SET_CHILD_SUBREAPER in
// prctl(2)). It leaves alone the children that other code in the process waits for.
//
// May import only package holdfast, sys/pidfd and libraries.
package children

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Adopt permanently makes this process the subreaper of its descendants.
func Adopt() error {
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("become child subreaper: %w", err)
	}
	return nil
}

// Set tracks the children that other code waits for. The zero value is an empty set. It is safe for
// concurrent use.
type Set struct {
	// forks is read-locked while a child is being created and its PID is not yet known.
	forks sync.RWMutex

	mu   sync.Mutex
	pids map[int]bool
}

// BeginFork suspends reaping until done is called. Call it before creating a child, and call done
// after Add.
func (s *Set) BeginFork() (done func()) {
	s.forks.RLock()
	return s.forks.RUnlock
}

// Add records that the caller will wait for the child pid.
func (s *Set) Add(pid int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pids == nil {
		s.pids = map[int]bool{}
	}
	s.pids[pid] = true
}

// Remove records that the child pid has been reaped.
func (s *Set) Remove(pid int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.pids, pid)
}

// Has reports whether other code waits for the child pid.
func (s *Set) Has(pid int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pids[pid]
}

// reapEvery bounds the lifetime of a zombie whose SIGCHLD was coalesced with another.
const reapEvery = 5 * time.Second

// Reap reaps orphans until ctx is done. All of the process's own children must be in s.
func (s *Set) Reap(ctx context.Context) {
	died := make(chan os.Signal, 1)
	signal.Notify(died, syscall.SIGCHLD)
	defer signal.Stop(died)
	ticker := time.NewTicker(reapEvery)
	defer ticker.Stop()
	for {
		s.reapZombies()
		select {
		case <-ctx.Done():
			return
		case <-died:
		case <-ticker.C:
		}
	}
}

func (s *Set) reapZombies() {
	if !s.forks.TryLock() {
		return // retry on the next signal or tick; waiting would block all forks
	}
	defer s.forks.Unlock()
	for {
		pid := firstZombie()
		if pid == 0 || s.Has(pid) { // later zombies become visible once its owner reaps it
			return
		}
		var status unix.WaitStatus
		if _, err := unix.Wait4(pid, &status, unix.WNOHANG, nil); err != nil {
			return
		}
	}
}

// firstZombie returns the PID of a zombie child without reaping it, or 0 if there is none.
func firstZombie() int {
	var info struct { // siginfo_t, as waitid(2) fills it in
		_, _, _, _, pid int32
		_               [108]byte
	}
	err := unix.Waitid(unix.P_ALL, 0, (*unix.Siginfo)(unsafe.Pointer(&info)), unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil)
	if err != nil {
		return 0
	}
	return int(info.pid)
}
