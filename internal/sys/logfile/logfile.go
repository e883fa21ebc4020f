// Package logfile bounds the log files of Holdfast's own processes.
//
// Each process rotates its own log, so the bound holds while the agent is down. It copies the log
// to NAME.1 and truncates it, using only inherited descriptors. That is necessary because the
// gateway may not open or rename files there, and because a process shares the log with its
// successor during a handover.
//
// The log is standard output and error, so it also receives panics. NAME.1 is passed as standard
// input: these processes do not read it, it survives an upgrade by execve, and their children do
// not inherit it.
//
// May import only the standard library and x/sys.
package logfile

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Limit is the size in bytes at which a log is rotated.
const Limit = 10 << 20

// The size is checked at this interval, and whenever this much has gone through Write.
const (
	checkEvery = 5 * time.Second
	checkBytes = 256 << 10
)

// Attach makes the file at path the log of cmd, which is to run Own().Bound. Call release once cmd has started.
func Attach(cmd *exec.Cmd, path string) (release func(), err error) {
	current, err := os.OpenFile(path, os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open log: %w", err)
	}
	previous, err := os.OpenFile(path+".1", os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		current.Close()
		return nil, fmt.Errorf("open log: %w", err)
	}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = previous, current, current
	return func() {
		current.Close()
		previous.Close()
	}, nil
}

// Log is the standard output of a process. Safe for concurrent use.
type Log struct {
	current  *os.File
	previous *os.File // nil: Attach did not set the output up, and it is never rotated

	mu        sync.Mutex
	unchecked int // bytes written since the last check
}

// Own returns the log of this process. Output that Attach did not set up, such as the journal, a terminal or a file of
// the user's, is left alone.
var Own = sync.OnceValue(func() *Log { return inherit(os.Stdin, os.Stdout) })

func inherit(stdin, stdout *os.File) *Log {
	if openedAs(stdin, unix.O_WRONLY) && openedAs(stdout, unix.O_RDWR) {
		return &Log{current: stdout, previous: stdin}
	}
	return &Log{current: stdout}
}

// openedAs reports whether f is a regular file that is open for appending with the given access mode.
func openedAs(f *os.File, mode int) bool {
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return false
	}
	flags, err := unix.FcntlInt(f.Fd(), unix.F_GETFL, 0)
	return err == nil && flags&(unix.O_ACCMODE|unix.O_APPEND) == mode|unix.O_APPEND
}

// Write appends p. Use it for output whose rate is controlled externally: it enforces the bound at
// any rate, and this process's rotation never loses it. Output that bypasses Write is lost if it
// arrives between the copy and the truncation.
func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unchecked += len(p); l.unchecked >= checkBytes && l.previous != nil {
		l.checkLocked()
	}
	return l.current.Write(p)
}

// Bound rotates the log whenever it reaches Limit, until ctx is done.
func (l *Log) Bound(ctx context.Context) {
	if l.previous == nil {
		return
	}
	for tick := time.Tick(checkEvery); ; {
		l.mu.Lock()
		l.checkLocked()
		l.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-tick:
		}
	}
}

func (l *Log) checkLocked() {
	l.unchecked = 0
	fd := int(l.current.Fd())
	if errors.Is(unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB), unix.EWOULDBLOCK) {
		return // the other process of a handover is checking
	}
	defer unix.Flock(fd, unix.LOCK_UN) //nolint:errcheck // the descriptor is valid
	if err := l.rotateIfFull(); err != nil {
		fmt.Fprintf(l.current, "holdfast: rotate log: %v\n", err)
	}
}

func (l *Log) rotateIfFull() error {
	info, err := l.current.Stat()
	if err != nil || info.Size() < Limit {
		return err
	}
	if err = l.previous.Truncate(0); err == nil {
		const most = Limit + 2*checkBytes // if the log is larger, keep its end
		_, err = io.Copy(l.previous, io.NewSectionReader(l.current, max(0, info.Size()-most), most+checkBytes))
	}
	return errors.Join(err, l.current.Truncate(0)) // truncate even if the copy failed, to free a full disk
}
