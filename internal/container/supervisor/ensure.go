//go:build linux

package supervisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/logfile"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// EnsureRunning returns a client for the supervisor at cfg.Socket. If none is running, it starts
// this binary with the argument "supervisor" and cfg.Args. The new process gets its own session and
// cgroup, so it outlives the caller. A supervisor of a different build is upgraded to this one
// without disturbing its containers. One that does not respond is killed and replaced.
func EnsureRunning(ctx context.Context, cfg Config) (*Client, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	for _, dir := range []string{cfg.Runtime.RunDir, filepath.Dir(cfg.Socket), filepath.Dir(cfg.LogFile)} {
		if err := os.MkdirAll(dir, 0o711); err != nil {
			return nil, fmt.Errorf("create directory: %w", err)
		}
	}
	unlock, err := lockFile(cfg.Socket + ".lock") // serialize concurrent callers
	if err != nil {
		return nil, err
	}
	defer unlock()
	c, err := dial(cfg.Socket)
	if err != nil {
		return start(ctx, cfg)
	}
	pid := c.hungPID(ctx)
	if pid == 0 {
		// It may begin to hang just now. The next call then replaces it.
		ctx, cancel := context.WithTimeout(ctx, 2*startTimeout)
		defer cancel()
		return c, c.ensureBuild(ctx)
	}
	c.Close()
	if err := pidfd.Kill(ctx, pid); err != nil {
		return nil, fmt.Errorf("kill the unresponsive supervisor: %w", err)
	}
	return start(ctx, cfg)
}

// A supervisor hangs if it misses helloAttempts requests in a row. One timeout could be due to a pause of the caller.
const helloAttempts = 3

var helloTimeout = 5 * time.Second // tests shorten it

// hungPID returns the PID of the supervisor if it accepts connections but does not respond, and otherwise 0.
func (c *Client) hungPID(ctx context.Context) int {
	for range helloAttempts {
		asking, cancel := context.WithTimeout(ctx, helloTimeout)
		_, err := c.hello(asking)
		if cancel(); !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return 0
		}
	}
	w, err := c.connect()
	if err != nil {
		return 0
	}
	defer w.conn.Close()
	peer, err := pidfd.Peer(w.conn)
	if err != nil {
		return 0
	}
	return int(peer.Pid)
}

func lockFile(path string) (unlock func(), err error) {
	fd, err := unix.Open(path, unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open lock %s: %w", path, err)
	}
	for {
		if err = unix.Flock(fd, unix.LOCK_EX); err != unix.EINTR {
			break
		}
	}
	if err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return func() { unix.Close(fd) }, nil
}

// start launches a supervisor and waits until it responds.
func start(ctx context.Context, cfg Config) (*Client, error) {
	cmd := exec.Command("/proc/self/exe", append([]string{"supervisor"}, cfg.Args()...)...)
	cmd.Args[0] = "holdfast"
	cmd.Dir = "/"
	release, err := logfile.Attach(cmd, cfg.LogFile)
	if err != nil {
		return nil, fmt.Errorf("start supervisor: %w", err)
	}
	defer release()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start supervisor: %w", err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for wait := time.Millisecond; ; wait = min(2*wait, 50*time.Millisecond) {
		if c, err := dial(cfg.Socket); err == nil {
			if _, err := c.hello(ctx); err == nil {
				return c, nil
			}
			c.Close()
		}
		select {
		case err := <-ended:
			return nil, holdfast.Errorf(holdfast.ErrUnavailable, "the supervisor exited during startup (%w): %s", err, lastLine(cfg.LogFile))
		case <-ctx.Done():
			return nil, holdfast.Errorf(holdfast.ErrUnavailable, "the supervisor is not responding: %s", lastLine(cfg.LogFile))
		case <-time.After(wait):
		}
	}
}

const startTimeout = 20 * time.Second

func lastLine(file string) string {
	text, err := os.ReadFile(file)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return lines[len(lines)-1]
}

// binaryID identifies the build of the running program.
var binaryID = sync.OnceValue(func() string { return fileID("/proc/self/exe") })

// fileID identifies a build by its file's metadata. It returns "" if the file does not exist.
func fileID(program string) string {
	var st unix.Stat_t
	if err := unix.Stat(program, &st); err != nil {
		return ""
	}
	return fmt.Sprintf("%d.%d.%d.%d", st.Dev, st.Ino, st.Size, st.Mtim.Nano())
}

// IsOwnBuild reports whether the supervisor responds and runs the same build as this process.
func (c *Client) IsOwnBuild(ctx context.Context) bool {
	h, err := c.hello(ctx)
	return err == nil && h.Binary == binaryID()
}

// ensureBuild upgrades the supervisor if its build differs from this process's. A supervisor that
// cannot execute this build keeps running its own.
func (c *Client) ensureBuild(ctx context.Context) error {
	h, err := c.hello(ctx)
	if err != nil || h.Binary == binaryID() {
		return err
	}
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find own binary: %w", err)
	}
	var there unix.Stat_t
	if err := unix.Stat(exe, &there); err != nil {
		return nil // our binary was replaced or removed; the next agent will upgrade the supervisor
	}
	if err := c.Upgrade(ctx, exe); !errors.Is(err, holdfast.ErrUnsupported) {
		return err
	}
	return nil
}

// Upgrade makes the supervisor exec binary and waits until it responds again. Containers, logs and
// sandboxes are unaffected. Exec processes are killed and attached clients are disconnected. If
// binary cannot be executed, Upgrade returns ErrUnsupported; the supervisor keeps its old build and
// does not retry that file.
func (c *Client) Upgrade(ctx context.Context, binary string) error {
	before, err := c.hello(ctx)
	if err != nil {
		return err
	}
	if err := c.call(ctx, request{Op: "upgrade", Binary: binary}, nil); err != nil {
		return fmt.Errorf("upgrade supervisor: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		h, err := c.hello(ctx)
		if err == nil && h.Started != before.Started {
			if h.Binary == before.Binary && h.Binary != fileID(binary) {
				return holdfast.Errorf(holdfast.ErrUnsupported, "upgrade supervisor: it cannot execute %s; see its log", binary)
			}
			return nil
		}
		if ctx.Err() != nil {
			return holdfast.Errorf(holdfast.ErrUnavailable, "upgrade supervisor: %w", errors.Join(err, context.Cause(ctx)))
		}
		select {
		case <-ctx.Done():
		case <-time.After(10 * time.Millisecond):
		}
	}
}
