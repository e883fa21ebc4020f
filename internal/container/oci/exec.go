//go:build linux

package oci

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/kernel"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Exec implements container.Runtime. The Exec it returns is a *stdio.Exec.
func (r *Runtime) Exec(ctx context.Context, id string, spec container.ExecSpec) (container.Exec, error) {
	b, err := r.running(id)
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	paused := b.Status.Phase == container.Paused
	r.mu.Unlock()
	if paused {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "exec in container %s: it is paused", id)
	}
	p, err := r.exec(ctx, b, spec)
	if err != nil {
		return nil, fmt.Errorf("exec in container %s: %w", id, err)
	}
	return p, nil
}

func (r *Runtime) exec(ctx context.Context, b *box, spec container.ExecSpec) (container.Exec, error) {
	if len(spec.Args) == 0 && b.Spec.Hold {
		spec.Args = b.Spec.OCI.Process.Args
	}
	if len(spec.Args) == 0 {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "no command")
	}
	dir, err := os.MkdirTemp(b.path(r), "exec-")
	if err != nil {
		return nil, fmt.Errorf("create directory: %w", err)
	}
	defer os.RemoveAll(dir)
	if err := r.writeProcess(b, spec, filepath.Join(dir, "process.json")); err != nil {
		return nil, err
	}
	p, err := r.spawn(ctx, b, spec, dir)
	if err != nil {
		// When crun fails to start a process, it leaves a zombie child of ours, which would block
		// the container's exit.
		r.execs.Lock()
		r.reapStrays()
		r.execs.Unlock()
		return nil, err
	}
	return p, nil
}

// spawn starts the process that process.json in dir describes.
func (r *Runtime) spawn(ctx context.Context, b *box, spec container.ExecSpec, dir string) (container.Exec, error) {
	r.execs.RLock()
	defer r.execs.RUnlock()
	defer r.cfg.Children.BeginFork()()
	pidFile := filepath.Join(dir, "pid")
	files, err := r.callExec(ctx, b, spec, "exec", "--detach", "--process", filepath.Join(dir, "process.json"), "--pid-file", pidFile)
	if err != nil {
		files.Close()
		return nil, err
	}
	proc, pid, startTime, err := openPIDFile(pidFile)
	if err != nil {
		files.Close()
		return nil, err
	}
	return stdio.NewExec(files, r.cfg.Children.Follow(proc, pid, startTime)), nil
}

// reapStrays reaps zombie children that belong to a container and have no waiter. The caller holds
// execs, so no process is between its start and its entry in Children.
func (r *Runtime) reapStrays() {
	lists, err := filepath.Glob("/proc/self/task/*/children")
	if err != nil {
		return
	}
	for _, list := range lists {
		text, err := os.ReadFile(list)
		if err != nil {
			continue // the thread exited
		}
		for _, word := range strings.Fields(string(text)) {
			pid, err := strconv.Atoi(word)
			if err != nil || r.awaited(pid) || !inOtherPIDNS(pid) {
				continue
			}
			if s, err := pidfd.ReadStat(pid); err == nil && s.State == 'Z' {
				var status unix.WaitStatus
				_, _ = unix.Wait4(pid, &status, unix.WNOHANG, nil) // another thread may have been faster
			}
		}
	}
}

// awaited reports whether a runtime waits for pid, or may be about to.
func (r *Runtime) awaited(pid int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, b := range r.boxes {
		if b.starting {
			return true
		}
	}
	return r.cfg.Children.Has(pid)
}

// inOtherPIDNS reports whether the process has an ID in a namespace below ours.
func inOtherPIDNS(pid int) bool {
	text, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/status")
	for line := range strings.Lines(string(text)) {
		if ids, ok := strings.CutPrefix(line, "NSpid:"); ok && err == nil {
			return len(strings.Fields(ids)) > 1
		}
	}
	return false
}

// writeProcess writes the container's process config to file, with spec's overrides.
func (r *Runtime) writeProcess(b *box, spec container.ExecSpec, file string) error {
	text, err := os.ReadFile(b.path(r, "config.json"))
	if err != nil {
		return fmt.Errorf("read config: %w", err)
	}
	var config specs.Spec
	if err := json.Unmarshal(text, &config); err != nil {
		return fmt.Errorf("read config: %w", err)
	}
	p := config.Process
	p.Args, p.Terminal, p.ConsoleSize = spec.Args, spec.TTY, nil
	p.Env = container.MergeEnv(p.Env, spec.Env)
	if spec.WorkingDir != "" {
		p.Cwd = spec.WorkingDir
	}
	if spec.TTY && spec.Rows > 0 {
		p.ConsoleSize = &specs.Box{Height: uint(spec.Rows), Width: uint(spec.Cols)}
	}
	if spec.User != "" {
		user, err := lookup("/proc/"+strconv.Itoa(b.Status.PID)+"/root", spec.User, nil)
		if err != nil {
			return err
		}
		user.Umask = p.User.Umask
		p.User = user
	}
	if spec.Privileged {
		all := ownCapabilities()
		p.Capabilities = &specs.LinuxCapabilities{Bounding: all, Effective: all, Permitted: all}
		p.NoNewPrivileges, p.ApparmorProfile = false, ""
	}
	if text, err = json.Marshal(p); err != nil {
		return fmt.Errorf("encode process: %w", err)
	}
	return os.WriteFile(file, text, 0o600)
}

// ownCapabilities returns this process's bounding set, which is the most it can grant.
func ownCapabilities() []string {
	var all []string
	own := kernel.BoundingSet()
	for n, name := range container.AllCapabilities {
		if own&(1<<n) != 0 {
			all = append(all, name)
		}
	}
	return all
}

// callExec runs the exec command with pipes or a terminal. The caller closes ours, even after an error.
func (r *Runtime) callExec(ctx context.Context, b *box, spec container.ExecSpec, command ...string) (ours stdio.Files, err error) {
	if spec.TTY {
		ours.Terminal, err = r.callWithTerminal(ctx, append(command, "--tty"), b.Status.ID)
		if err != nil || spec.Rows == 0 {
			return ours, err
		}
		return ours, stdio.NewExec(ours, nil).Resize(spec.Rows, spec.Cols)
	}
	ours, theirs, err := stdio.Pipes()
	defer theirs.Close()
	if err != nil {
		return ours, fmt.Errorf("create pipe: %w", err)
	}
	return ours, r.call(ctx, theirs, append(command, b.Status.ID)...)
}
