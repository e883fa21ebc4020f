package ingress

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

const (
	hookTimeout  = 30 * time.Second
	hookAttempts = 3           // failures in a row after which the node lets another one try
	hookPenalty  = time.Minute // how long it then stands back
	hookRepeat   = 5 * time.Minute
)

// hookSchedule decides when a node runs a hook.
//
// A node that is cut off from the others elects itself, and may still reach the provider. It cannot tell whether it is the last
// survivor, so it runs the hook until that succeeds once. A holder with quorum repeats the hook at growing intervals after each
// change of the nodes' liveness, and so has the last word.
type hookSchedule struct {
	routed   bool // the hook has succeeded since the node was elected
	failures int
	err      error
	last     time.Time     // when the hook last ended
	wait     time.Duration // from last to the next repetition
	nodes    int64         // the last NodesRevision seen
}

func (s *hookSchedule) due(now time.Time, assigned, quorum bool, nodesRevision int64) bool {
	if s.nodes != nodesRevision {
		s.nodes, s.wait = nodesRevision, 0
	}
	since := now.Sub(s.last)
	switch {
	case !assigned:
		if s.routed, s.wait = false, 0; since >= hookPenalty {
			s.failures, s.err = 0, nil
		}
		return false
	case s.routed:
		return quorum && since >= s.wait
	}
	return since >= min(time.Duration(s.failures)*time.Second, hookTimeout)
}

func (s *hookSchedule) ended(now time.Time, err error) {
	s.last, s.err, s.wait = now, err, min(max(2*s.wait, retryAfter), hookRepeat)
	if s.failures++; err == nil {
		s.routed, s.failures = true, 0
	}
}

// hook runs the program that routes one floating IP to this node.
type hook struct {
	hookSchedule
	path   string
	result chan error // nil unless it is running
	cancel context.CancelFunc
}

// collect records the result of a run that has ended.
func (h *hook) collect(now time.Time) {
	select {
	case err := <-h.result:
		if h.result = nil; !errors.Is(err, context.Canceled) {
			h.ended(now, err)
		}
	default:
	}
}

// prepare returns a function that runs the hook once. The hook's output may contain credentials, so it stays out of the cluster state.
func (h *hook) prepare(ctx context.Context, addr netip.Addr, node string, log *slog.Logger) func() {
	ctx, cancel := context.WithTimeoutCause(ctx, hookTimeout, fmt.Errorf("hook %s did not finish within %v", h.path, hookTimeout))
	result := make(chan error, 1)
	h.result, h.cancel = result, cancel
	cmd := exec.CommandContext(ctx, h.path, addr.String(), node)
	cmd.Dir, cmd.Env, cmd.WaitDelay = "/", []string{"PATH=" + systemPath, "HOME=/root"}, time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return func() {
		defer cancel()
		_, err := cmd.Output()
		var exit *exec.ExitError
		switch {
		case err == nil, errors.Is(err, exec.ErrWaitDelay):
			result <- nil
		case ctx.Err() != nil:
			result <- context.Cause(ctx)
		case errors.As(err, &exit):
			log.Error("run the hook of a floating IP", "address", addr, "err", err, "stderr", string(exit.Stderr))
			result <- fmt.Errorf("hook %s: %w; the agent's log has its output", cmd.Path, err)
		default:
			result <- fmt.Errorf("run hook: %w", err)
		}
	}
}

// checkHook returns an error unless path is a program that only root can change or replace.
func checkHook(path string) error {
	target, err := filepath.EvalSymlinks(path)
	if err != nil {
		return fmt.Errorf("hook %s is missing: copy it to this node", path)
	}
	if _, err := exec.LookPath(target); err != nil {
		return fmt.Errorf("hook %s is not executable: run chmod +x on it", path)
	}
	for _, p := range []string{path, target} {
		for ; p != filepath.Dir(p); p = filepath.Dir(p) {
			info, err := os.Lstat(p)
			if err != nil {
				return fmt.Errorf("check hook: %w", err)
			}
			shared := info.Mode()&0o022 != 0 && info.Mode()&os.ModeSymlink == 0 && (!info.IsDir() || info.Mode()&os.ModeSticky == 0)
			if shared || info.Sys().(*syscall.Stat_t).Uid != 0 {
				return fmt.Errorf("hook %s runs as root, but other users can change it: run chown root and chmod go-w on %s", path, p)
			}
		}
	}
	return nil
}
