//go:build linux

// Package children tells a process's own children, for which somebody in it waits, from the orphans that the kernel
// gave it as the reaper of all below it (PR_SET_CHILD_SUBREAPER in prctl(2)), and reaps these.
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

// Adopt makes this process the parent of all orphans below it, for good.
func Adopt() error {
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("become reaper of orphans: %w", err)
	}
	return nil
}

// Set holds the children that somebody waits for. Its zero value is empty. It may be used by several goroutines.
type Set struct {
	// births is held for reading while a child is made and its pid not yet known.
	births sync.RWMutex

	mu   sync.Mutex
	pids map[int]bool
}

// Birth says that a child is about to be made whose process ID is not known yet, until done is called.
func (s *Set) Birth() (done func()) {
	s.births.RLock()
	return s.births.RUnlock
}

// Add says that somebody waits for a child.
func (s *Set) Add(pid int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pids == nil {
		s.pids = map[int]bool{}
	}
	s.pids[pid] = true
}

// Remove says that it was waited for.
func (s *Set) Remove(pid int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.pids, pid)
}

func (s *Set) has(pid int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pids[pid]
}

// reapEvery bounds how long a zombie stays whose signal was lost in another's.
const reapEvery = 5 * time.Second

// Reap waits for orphans until ctx ends. Only a process whose every child is in s may call it.
func (s *Set) Reap(ctx context.Context) {
	died := make(chan os.Signal, 1)
	signal.Notify(died, syscall.SIGCHLD)
	defer signal.Stop(died)
	ticker := time.NewTicker(reapEvery)
	defer ticker.Stop()
	for {
		s.reapDead()
		select {
		case <-ctx.Done():
			return
		case <-died:
		case <-ticker.C:
		}
	}
}

func (s *Set) reapDead() {
	if !s.births.TryLock() {
		return // the next signal or tick comes; waiting here would hold up all births
	}
	defer s.births.Unlock()
	for {
		pid := firstDead()
		if pid == 0 || s.has(pid) { // whoever waits for it will make room for the next
			return
		}
		var status unix.WaitStatus
		if _, err := unix.Wait4(pid, &status, unix.WNOHANG, nil); err != nil {
			return
		}
	}
}

// firstDead returns a dead child that nobody waited for, and leaves it so; 0 when there is none.
func firstDead() int {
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
