//go:build linux

package native

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/children"
	"github.com/holdfast/holdfast/internal/container/native/initproc"
	"github.com/holdfast/holdfast/internal/container/passwd"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Exec runs another process in a running container. It implements container.Runtime; the Exec it returns is a
// *stdio.Exec.
func (r *Runtime) Exec(ctx context.Context, id string, spec container.ExecSpec) (container.Exec, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	c, err := r.running(id)
	if err != nil {
		return nil, err
	}
	e, err := r.exec(c, spec)
	if err != nil {
		return nil, fmt.Errorf("run process in container %s: %w", id, err)
	}
	return e, nil
}

func (r *Runtime) exec(c *ctr, spec container.ExecSpec) (container.Exec, error) {
	status := c.status()
	if status.Phase == container.Paused {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "the container is paused")
	}
	root, err := c.openRoot()
	if err != nil {
		return nil, err
	}
	defer unix.Close(root.fd)
	l, err := r.execLaunch(c, spec, root)
	if err != nil {
		return nil, err
	}
	files, ends, err := execStreams(spec, root, l.user)
	defer ends.Close()
	if err != nil {
		files.Close()
		return nil, err
	}
	p, err := r.inject(c, l, descriptors(ends))
	if err != nil {
		files.Close()
		return nil, container.SpecError(err)
	}
	r.addExec(p)
	return stdio.NewExec(files, p), nil
}

// addExec tracks p, so that Close kills it.
func (r *Runtime) addExec(p *children.Process) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.execs[p] = true
	r.background.Go(func() {
		_, _ = p.Wait() // its client gets the result
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.execs, p)
	})
}

// openRoot opens the root directory of a running container.
func (c *ctr) openRoot() (rooted, error) {
	status := c.status()
	fd, err := unix.Open(fmt.Sprintf("/proc/%d/root", status.PID), unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err == nil && c.proc.Signal(0) != nil { // the PID may have been reused
		unix.Close(fd)
		err = unix.ESRCH
	}
	if err != nil {
		return rooted{}, holdfast.Errorf(holdfast.ErrNotFound, "open root directory: %w", err)
	}
	return rooted{fd: fd, owner: int(status.Sandbox.UIDs)}, nil
}

// execLaunch returns the launch for an exec. It inherits the container's process settings unless
// spec overrides them.
func (r *Runtime) execLaunch(c *ctr, spec container.ExecSpec, root rooted) (*launch, error) {
	proc := *c.record.Process
	filter := c.record.Seccomp
	if proc.Terminal = spec.TTY; len(spec.Args) > 0 {
		proc.Args = spec.Args
	} else if !c.record.Hold {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "no command")
	}
	proc.Env = container.MergeEnv(proc.Env, spec.Env)
	if spec.WorkingDir != "" {
		proc.Cwd = spec.WorkingDir
	}
	if spec.Privileged {
		all := container.AllCapabilities
		proc.Capabilities = &specs.LinuxCapabilities{Bounding: all, Effective: all, Permitted: all}
		proc.NoNewPrivileges, proc.ApparmorProfile, filter = false, "", nil
	}
	l, err := r.newLaunch(&proc, filter, root.owner != 0)
	if err != nil {
		return nil, err
	}
	who, groups := c.record.User, c.record.Groups
	if spec.User != "" {
		who, groups = spec.User, nil
	}
	if err := l.lookUp(root, who, groups); err != nil {
		return nil, err
	}
	return l, l.setHome(root)
}

// execStreams creates pipes or a terminal for user u. The caller closes both results, even after an error.
func execStreams(spec container.ExecSpec, root rooted, u passwd.User) (ours, theirs stdio.Files, err error) {
	if spec.TTY {
		return execTerminal(spec, root, u)
	}
	if ours, theirs, err = stdio.Pipes(); err != nil {
		return ours, theirs, fmt.Errorf("create pipe: %w", err)
	}
	return ours, theirs, chownPipes(theirs, root, u)
}

// execTerminal opens a terminal on a running container's /dev/pts. It checks the file system type,
// since the container may have mounted anything there.
func execTerminal(spec container.ExecSpec, root rooted, u passwd.User) (ours, theirs stdio.Files, err error) {
	dir, err := root.open("/dev/pts", unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return ours, theirs, holdfast.Errorf(holdfast.ErrInvalid, "open /dev/pts: %w", err)
	}
	defer unix.Close(dir)
	var st unix.Statfs_t
	if err := unix.Fstatfs(dir, &st); err != nil || st.Type != unix.DEVPTS_SUPER_MAGIC {
		return ours, theirs, holdfast.Errorf(holdfast.ErrInvalid, "the container's /dev/pts is not a devpts mount")
	}
	if ours, theirs, err = newTerminal(dir, spec.Rows, spec.Cols); err != nil {
		return ours, theirs, err
	}
	return ours, theirs, theirs.Stdin.Chown(root.owner+int(u.UID), -1)
}

// inject starts the process that l describes in the container's cgroup and namespaces.
func (r *Runtime) inject(c *ctr, l *launch, ends []int) (*children.Process, error) {
	helper, err := r.zygote.spawn(0, "")
	if err != nil {
		return nil, err
	}
	if err := c.cgroup.AddPID(helper.pid); err != nil {
		helper.reap()
		return nil, fmt.Errorf("attach process to cgroup: %w", err)
	}
	status := c.status()
	var enter program
	// Use the main process's pidfd, since its PID may have been reused.
	enter.do("enter container", unix.SYS_SETNS, reg(1), namespacesOf(status.Sandbox))
	enter.do("clone", initproc.OpFork, unix.CLONE_PARENT)
	var child *child
	err = c.proc.Use(func(fd int) (err error) {
		child, err = helper.fork(&enter, fd)
		return err
	})
	if errors.Is(err, os.ErrClosed) { // the container exited before the fork
		helper.reap()
		err = holdfast.Errorf(holdfast.ErrNotFound, "the container has exited")
	}
	if err != nil {
		return nil, err
	}
	var p program
	if status.Sandbox.UIDs != 0 {
		p.do("become root of the user namespace", unix.SYS_SETRESGID, 0, 0, 0)
		p.do("become root of the user namespace", unix.SYS_SETRESUID, 0, 0, 0)
	}
	l.perform(&p)
	if err := p.exec(child.ctl, ends...); err != nil {
		child.reap()
		return nil, err
	}
	proc, err := pidfd.Of(child.pidfd)
	child.pidfd = -1
	child.close()
	if err != nil {
		r.cfg.Children.Remove(child.pid) // the orphan reaper collects it
		return nil, errors.Join(err, proc.Signal(unix.SIGKILL), proc.Close())
	}
	return r.cfg.Children.Follow(proc, child.pid, 0), nil
}

// namespacesOf returns the setns(2) flags for the namespaces that the sandbox does not share with
// the node.
func namespacesOf(s container.Sandbox) int {
	flags := int(cloneFlags(s.Opt)) | unix.CLONE_NEWCGROUP
	if s.Opt.NetOf != "" {
		flags |= unix.CLONE_NEWNET
	}
	if s.UIDs != 0 {
		flags |= unix.CLONE_NEWUSER
	}
	return flags
}
