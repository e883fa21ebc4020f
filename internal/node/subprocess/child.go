// Package subprocess runs the helper processes that outlive the agent, such as the gateway and the session store.
// It starts, confines, watches and replaces them, and has the unix socket helpers that both sides use.
package subprocess

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"net/http/httptrace"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/internal/sys/logfile"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// Child is a process that outlives the agent, which keeps it running and of this build.
type Child struct {
	Name           string       // "gateway": the command that it is, too
	Client         *http.Client // of its socket, where GET /version answers "BUILD PID"
	LogFile        string       // the file of its log
	Args           []string
	CgroupParent   string // the parent of its cgroup: what ends all of the agent's must not end it
	HandoverSocket string // the socket where one of another build waits for the next; not there: it is too old to, and ended first
	Version        string // the agent's build; a process of another build is replaced
	Log            *slog.Logger
	StartCmd       func(*exec.Cmd) error // starts it; nil: as root
}

const (
	checkEvery = time.Second // how often the node's other processes are asked whether they are there
	startEvery = time.Second // the least between two starts of one that dies at once

	maxTimeouts = 3           // how many times in a row a process may not answer, for 5 s each, before it is ended
	startWithin = time.Minute // until another one answers in its place: then the agent goes on without
)

var errLate = fmt.Errorf("it does not answer %s after its start", startWithin)

// Ensure starts the process when none answers, and a new one in the place of one that hangs or is of another build.
func (c Child) Ensure(ctx context.Context) (pid int, err error) {
	version, pid, err := c.Query(ctx)
	for range maxTimeouts - 1 {
		if !hangs(pid, err) {
			break
		}
		version, pid, err = c.Query(ctx)
	}
	if err == nil && version == c.Version {
		return pid, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, startWithin, errLate)
	defer cancel()
	switch {
	case ctx.Err() != nil:
		return 0, context.Cause(ctx)
	case hangs(pid, err): // so it would hand over nothing
		c.Log.Error("end the process, which does not answer", "process", c.Name, "pid", pid)
		if err := pidfd.Kill(ctx, pid); err != nil {
			return 0, fmt.Errorf("end hung %s: %w", c.Name, err)
		}
	case err == nil:
		c.Log.Info("replace the process of another build", "process", c.Name, "pid", pid, "build", version)
		if _, err := os.Stat(c.HandoverSocket); err == nil {
			return c.start(ctx, true)
		}
		if err := pidfd.End(ctx, pid); err != nil {
			return 0, fmt.Errorf("end old %s: %w", c.Name, err)
		}
	}
	return c.start(ctx, false)
}

// hangs reports whether ask found a process that took the question and did not answer in time.
func hangs(pid int, err error) bool { return pid != 0 && errors.Is(err, context.DeadlineExceeded) }

// Query returns the build and the ID of the process that answers; with an error the ID of one that was there to ask, or 0.
func (c Child) Query(ctx context.Context) (version string, pid int, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://child/version", nil)
	if err != nil {
		return "", 0, fmt.Errorf("make request: %w", err)
	}
	req = req.WithContext(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(c httptrace.GotConnInfo) {
		if peer, err := pidfd.Peer(c.Conn); err == nil { // the kernel's word: it may be told to end
			pid = int(peer.Pid)
		}
	}}))
	resp, err := c.Client.Do(req)
	if err != nil {
		return "", pid, fmt.Errorf("ask %s: %w", c.Name, err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, 256))
	if err != nil {
		return "", pid, fmt.Errorf("ask %s: %w", c.Name, err)
	}
	if pid == 0 {
		return "", 0, fmt.Errorf("ask %s: the kernel does not say which process answers", c.Name)
	}
	version, _, _ = strings.Cut(strings.TrimSpace(string(text)), " ")
	return version, pid, nil
}

// start runs the process detached: it must outlive this one. It returns when the new one answers or ended. One that does not
// answer yet when ctx ends is ended, unless it is an successor and was given less than its time: that may have its clients' connections already.
func (c Child) start(ctx context.Context, successor bool) (pid int, err error) {
	cmd := exec.Command("/proc/self/exe", c.Args...)
	release, err := logfile.Attach(cmd, c.LogFile)
	if err != nil {
		return 0, err
	}
	defer release()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	begin := cmd.Start
	if c.StartCmd != nil {
		begin = func() error { return c.StartCmd(cmd) }
	}
	if err := begin(); err != nil {
		return 0, fmt.Errorf("start %s: %w", c.Name, err)
	}
	if err := native.EnterCgroup(c.CgroupParent, c.Name, cmd.Process.Pid); err != nil {
		c.Log.Warn("a cgroup of its own", "process", c.Name, "err", err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for wait := time.Millisecond; ; wait = min(2*wait, 100*time.Millisecond) {
		if version, pid, err := c.Query(ctx); err == nil && version == c.Version {
			return pid, nil
		}
		select {
		case err := <-ended:
			return 0, fmt.Errorf("it ended at its start (%w): %s", err, strings.TrimPrefix(lastLineOf(c.LogFile), "holdfast: "))
		case <-ctx.Done():
			if !successor || errors.Is(context.Cause(ctx), errLate) { // stopIdle would not find it
				_ = cmd.Process.Kill()
				<-ended
			}
			return 0, context.Cause(ctx)
		case <-time.After(wait):
		}
	}
}

func lastLineOf(path string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return lines[len(lines)-1]
}

// KillListener kills the process that listens at a socket, if one does.
func KillListener(ctx context.Context, socket string) error {
	pid, err := pidfd.Listener(ctx, socket)
	if errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, unix.ENOENT) {
		return nil
	}
	if err == nil {
		err = pidfd.Kill(ctx, pid)
	}
	if err != nil {
		return fmt.Errorf("kill the process at %s: %w", socket, err)
	}
	unix.Wait4(pid, nil, unix.WNOHANG, nil) //nolint:errcheck // it need not be a child of this process
	return nil
}

// RemoveCgroups removes the cgroup parent with all below it, in each hierarchy. What still holds processes, which are
// not ours, stays.
func RemoveCgroups(parent string) error {
	roots, err := filepath.Glob("/sys/fs/cgroup/*" + parent)
	if err != nil {
		return fmt.Errorf("find cgroups: %w", err)
	}
	var errs []error
	for _, root := range append(roots, "/sys/fs/cgroup"+parent) {
		var dirs []string
		_ = filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
			if err == nil && e.IsDir() {
				dirs = append(dirs, path)
			}
			return nil
		})
		for _, dir := range slices.Backward(dirs) {
			if err := unix.Rmdir(dir); err != nil && !errors.Is(err, unix.ENOENT) {
				errs = append(errs, fmt.Errorf("remove %s: %w", dir, err))
			}
		}
	}
	return errors.Join(errs...)
}
