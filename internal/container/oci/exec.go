//go:build linux

package oci

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"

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
	return stdio.NewExec(p.files, p), nil
}

func (r *Runtime) exec(ctx context.Context, b *box, spec container.ExecSpec) (*process, error) {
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
func (r *Runtime) spawn(ctx context.Context, b *box, spec container.ExecSpec, dir string) (*process, error) {
	r.execs.RLock()
	defer r.execs.RUnlock()
	defer r.cfg.Children.BeginFork()()
	p, pidFile := &process{}, filepath.Join(dir, "pid")
	err := r.callExec(ctx, b, p, spec, "exec", "--detach", "--process", filepath.Join(dir, "process.json"), "--pid-file", pidFile)
	if err == nil {
		err = p.open(pidFile)
	}
	if err != nil {
		p.files.Close()
		return nil, err
	}
	r.mu.Lock()
	r.known[p.pid] = true
	r.mu.Unlock()
	r.cfg.Children.Add(p.pid)
	p.reaped = func() {
		r.cfg.Children.Remove(p.pid)
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.known, p.pid)
	}
	return p, nil
}

// reapStrays reaps zombie children that belong to a container and have no waiter. The caller holds
// execs, so no process is between its start and its entry in known.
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

// awaited reports whether pid is a container's main process or was returned by Exec.
func (r *Runtime) awaited(pid int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, b := range r.boxes {
		if b.starting || b.Status.PID == pid {
			return true
		}
	}
	return r.known[pid]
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

// callExec runs the exec command with pipes or a terminal, and sets p.files.
func (r *Runtime) callExec(ctx context.Context, b *box, p *process, spec container.ExecSpec, command ...string) (err error) {
	if spec.TTY {
		p.files.Terminal, err = r.callWithTerminal(ctx, append(command, "--tty"), b.Status.ID)
		if err != nil || spec.Rows == 0 {
			return err
		}
		return stdio.NewExec(p.files, p).Resize(spec.Rows, spec.Cols)
	}
	ours, theirs, err := stdio.Pipes()
	defer theirs.Close()
	if p.files = ours; err != nil {
		return fmt.Errorf("create pipe: %w", err)
	}
	return r.call(ctx, theirs, append(command, b.Status.ID)...)
}

// process is an exec'd process: a stdio.Control.
type process struct {
	pid       int
	startTime uint64
	pidfd     *pidfd.Process
	files     stdio.Files
	reaped    func() // forgets the process

	once sync.Once
	code int
	err  error
}

func (p *process) open(pidFile string) error {
	pid, stat, err := readPIDFile(pidFile)
	if err != nil {
		return err
	}
	p.pid, p.startTime = pid, stat.StartTime
	if p.pidfd, err = openPID(pid, stat.StartTime); err != nil {
		return err
	}
	if p.pidfd == nil {
		return holdfast.Errorf(holdfast.ErrUnavailable, "process %d is gone", pid)
	}
	return nil
}

func (p *process) Signal(sig syscall.Signal) error { return sendSignal(p.pidfd, sig) }

func (p *process) Wait() (int, error) {
	p.once.Do(func() {
		p.code, p.err = waitPID(p.pidfd, p.pid, p.startTime)
		p.reaped()
		if p.err != nil {
			p.err = fmt.Errorf("wait for process %d: %w", p.pid, p.err)
		}
	})
	return p.code, p.err
}

// CloseStdin does nothing, because the caller holds the pipe's only write end.
func (p *process) CloseStdin() error { return nil }

// Close kills the process if it still runs, and reaps it.
func (p *process) Close() error {
	err := ignore(sendSignal(p.pidfd, syscall.SIGKILL), holdfast.ErrNotFound)
	if err == nil {
		_, err = p.Wait()
	}
	return errors.Join(err, p.pidfd.Close())
}
