// Package subprocess runs the helper processes that outlive the agent, such as the gateway and the
// session store. It starts, confines, watches and replaces them, and has the unix socket helpers
// that both sides use.
package subprocess

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptrace"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/internal/sys/logfile"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// Child is a helper process that outlives the agent. The agent keeps it running, on the agent's own
// build.
type Child struct {
	Name           string       // its subcommand, such as "gateway"
	Client         *http.Client // of its admin socket, where GET /version returns "BUILD PID"
	LogFile        string
	Args           []string
	CgroupParent   string // parent of its own cgroup, so that killing the agent's cgroup spares it
	HandoverSocket string // where it waits for a successor; an old build without one is stopped first
	Version        string // the agent's build; a process of another build is replaced
	Log            *slog.Logger
	StartCmd       func(*exec.Cmd) error // starts the command; nil starts it as root
}

const (
	checkEvery = time.Second // how often a Watchdog checks its process
	startEvery = time.Second // minimum interval between starts of a process that keeps crashing

	maxTimeouts  = 3           // consecutive timeouts, of 5 s each, after which a process is killed
	startTimeout = time.Minute // how long a new process has to respond; then the agent continues without it
)

var errStartTimeout = fmt.Errorf("no response within %s of starting", startTimeout)

// Ensure starts the process if none responds, and replaces one that hangs or runs another build.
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
	ctx, cancel := context.WithTimeoutCause(ctx, startTimeout, errStartTimeout)
	defer cancel()
	switch {
	case ctx.Err() != nil:
		return 0, context.Cause(ctx)
	case hangs(pid, err): // it could not hand anything over
		c.Log.Error("kill unresponsive process", "process", c.Name, "pid", pid)
		if err := pidfd.Kill(ctx, pid); err != nil {
			return 0, fmt.Errorf("kill hung %s: %w", c.Name, err)
		}
	case err == nil:
		c.Log.Info("replace a process that runs a different build", "process", c.Name, "pid", pid, "build", version)
		if _, err := os.Stat(c.HandoverSocket); err == nil {
			return c.start(ctx, true)
		}
		if err := pidfd.Terminate(ctx, pid); err != nil {
			return 0, fmt.Errorf("stop old %s: %w", c.Name, err)
		}
	}
	return c.start(ctx, false)
}

// hangs reports whether Query connected to a process that did not respond in time.
func hangs(pid int, err error) bool { return pid != 0 && errors.Is(err, context.DeadlineExceeded) }

// Query returns the build and PID of the running process. With an error, pid is that of the process
// that accepted the connection, or 0.
func (c Child) Query(ctx context.Context) (version string, pid int, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://child/version", nil)
	if err != nil {
		return "", 0, fmt.Errorf("create request: %w", err)
	}
	req = req.WithContext(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(c httptrace.GotConnInfo) {
		if peer, err := pidfd.Peer(c.Conn); err == nil { // trust only the kernel: this PID may be killed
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
		return "", 0, fmt.Errorf("query %s: cannot determine the PID behind the socket", c.Name)
	}
	version, _, _ = strings.Cut(strings.TrimSpace(string(text)), " ")
	return version, pid, nil
}

// start runs the process detached, so that it outlives the agent, and returns when it responds or
// exits.
//
// A process that has not responded when ctx is done is killed. The exception is a successor that
// has not had its full startTimeout, because it may already hold client connections.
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
		c.Log.Warn("move process to its own cgroup", "process", c.Name, "err", err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for wait := time.Millisecond; ; wait = min(2*wait, 100*time.Millisecond) {
		if version, pid, err := c.Query(ctx); err == nil && version == c.Version {
			return pid, nil
		}
		select {
		case err := <-ended:
			return 0, fmt.Errorf("it exited during startup (%w): %s", err, strings.TrimPrefix(lastLineOf(c.LogFile), "holdfast: "))
		case <-ctx.Done():
			if !successor || errors.Is(context.Cause(ctx), errStartTimeout) { // the agent's cleanup would not find it
				_ = cmd.Process.Kill()
				<-ended //nolint:errcheck // it only reports the kill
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

// KillListener kills the process that listens on a unix socket, if there is one.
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
