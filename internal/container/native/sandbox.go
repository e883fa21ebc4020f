//go:build linux

package native

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/cgroup"
	"github.com/holdfast/holdfast/internal/container/native/initproc"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// box is a prewarmed sandbox: a child in its own namespaces and cgroup, waiting for its final
// program.
type box struct {
	sandbox container.Sandbox
	child   *child
	cgroup  *cgroup.Group
	mnt     int            // its mount namespace
	mounts  map[string]int // the child's descriptors for the mounts that only it can create, by type
}

// boxPrefix is the prefix of sandbox IDs, which are also cgroup names.
const boxPrefix = "sb-"

// Prewarm creates a sandbox. It implements container.Runtime.
func (r *Runtime) Prewarm(ctx context.Context, opt container.SandboxOptions) (container.Sandbox, error) {
	if err := ctx.Err(); err != nil {
		return container.Sandbox{}, err
	}
	if opt.Runtime != "" && opt.Runtime != container.VM { // package vm runs QEMU in a native container
		return container.Sandbox{}, holdfast.Errorf(holdfast.ErrUnsupported, "park sandbox: runtime %q is not the native runtime", opt.Runtime)
	}
	b, err := r.prewarm(opt)
	if err != nil {
		return container.Sandbox{}, fmt.Errorf("park sandbox: %w", err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.boxes[b.sandbox.ID] = b
	r.hub.Publish(b.status())
	return b.sandbox, nil
}

func (b *box) status() container.Status {
	return container.Status{ID: b.sandbox.ID, Phase: container.Prewarmed, PID: b.child.pid, Sandbox: b.sandbox}
}

func (r *Runtime) prewarm(opt container.SandboxOptions) (_ *box, err error) {
	b := &box{sandbox: container.Sandbox{ID: boxPrefix + strings.ToLower(rand.Text()[:16]), Opt: opt}, mnt: -1}
	defer func() {
		if err != nil {
			r.discard(b)
		}
	}()
	if b.cgroup, err = cgroup.New(r.cfg.CgroupParent, b.sandbox.ID); err != nil {
		return nil, err
	}
	if err := r.makeBoxDirs(b); err != nil {
		return nil, err
	}
	if opt.NetOf != "" {
		err = r.spawnJoined(b)
	} else {
		err = r.spawnIsolated(b)
	}
	if err != nil {
		return nil, err
	}
	if err := r.makeUpper(b); err != nil {
		return nil, err
	}
	b.sandbox.NetNS = fmt.Sprintf("/proc/%d/ns/net", b.child.pid)
	if b.mnt, err = b.child.openNamespace("mnt"); err != nil {
		return nil, err
	}
	if err := b.cgroup.Attach(b.child.pid); err != nil {
		return nil, err
	}
	if err := b.cgroup.Set(defaultLimits()); err != nil {
		return nil, err
	}
	if err := b.prepare(); err != nil {
		return nil, err
	}
	return b, r.recordChild(r.boxFile(b.sandbox.ID), childRecord{PID: b.child.pid, Sandbox: b.sandbox, Mounts: b.mounts})
}

// wantsUserNS reports whether a sandbox gets a user namespace. One that shares the node's network,
// PID or IPC namespace does not, because only the node's root has privileges there.
func (r *Runtime) wantsUserNS(opt container.SandboxOptions) bool {
	own := !r.cfg.HostUserNS && !opt.HostUserNS && !opt.HostNet && !opt.HostPID && !opt.HostIPC
	return own && r.userNS.ok(r)
}

func cloneFlags(opt container.SandboxOptions) uint64 {
	flags := uint64(unix.CLONE_NEWNS)
	for _, ns := range []struct {
		host bool
		flag uint64
	}{
		{opt.HostPID, unix.CLONE_NEWPID},
		{opt.HostIPC, unix.CLONE_NEWIPC},
		{opt.HostUTS, unix.CLONE_NEWUTS},
		{opt.HostNet || opt.NetOf != "", unix.CLONE_NEWNET},
	} {
		if !ns.host {
			flags |= ns.flag
		}
	}
	return flags
}

func (r *Runtime) spawnIsolated(b *box) (err error) {
	flags := cloneFlags(b.sandbox.Opt)
	if r.wantsUserNS(b.sandbox.Opt) {
		flags |= unix.CLONE_NEWUSER
		if b.sandbox.UIDs, err = r.ids.take(); err != nil {
			return err
		}
	}
	if b.child, err = r.zygote.spawn(flags, r.boxSocket(b.sandbox.ID)); err != nil {
		return err
	}
	if b.sandbox.UIDs != 0 {
		return r.ids.mapIDs(b.child.pid, b.sandbox.UIDs)
	}
	return nil
}

// spawnJoined creates the sandbox's child in another container's network and user namespaces.
func (r *Runtime) spawnJoined(b *box) error {
	pid, ids, err := r.processOf(b.sandbox.Opt.NetOf)
	if err != nil {
		return err
	}
	other, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return fmt.Errorf("open process of %s: %w", b.sandbox.Opt.NetOf, err)
	}
	defer unix.Close(other)
	first, err := r.zygote.spawn(0, r.boxSocket(b.sandbox.ID))
	if err != nil {
		return err
	}
	join := unix.CLONE_NEWNET
	if ids != 0 {
		join |= unix.CLONE_NEWUSER
		b.sandbox.UIDs = ids
		r.ids.share(ids)
	}
	var p program
	p.do("join namespaces of "+b.sandbox.Opt.NetOf, unix.SYS_SETNS, reg(1), join)
	p.do("clone", initproc.OpFork, cloneFlags(b.sandbox.Opt)|unix.CLONE_PARENT)
	b.child, err = first.fork(&p, other)
	return err
}

// fork runs a program that ends in OpFork. It consumes c and returns the new process, which is also
// a child of this process and waits for a program.
func (c *child) fork(p *program, files ...int) (*child, error) {
	defer c.children.BeginFork()()
	reply, err := p.call(c.ctl, files...)
	if err != nil {
		c.reap()
		return nil, err
	}
	next := &child{children: c.children, pid: reply.pid, ctl: c.ctl}
	c.ctl = -1
	c.wait()
	return next, next.open()
}

// Child registers used by prepare.
const (
	regSocket = 15
	regFS     = 16
	regMounts = 17
)

// prepare runs the child's setup steps that do not depend on the container spec.
func (b *box) prepare() error {
	p := prewarmProgram(b.sandbox)
	reply, err := p.call(b.child.ctl)
	if err != nil {
		return err
	}
	b.mounts = map[string]int{}
	for i, fs := range namespaceMounts() {
		if fd := reply.registers[regMounts+i]; fd >= 0 {
			b.mounts[fs.key] = int(fd)
		}
	}
	return nil
}

func prewarmProgram(s container.Sandbox) *program {
	p := &program{}
	if s.UIDs != 0 {
		p.do("become root of the user namespace", unix.SYS_SETRESGID, 0, 0, 0)
		p.do("become root of the user namespace", unix.SYS_SETRESUID, 0, 0, 0)
	}
	p.do("make cgroup namespace", unix.SYS_UNSHARE, unix.CLONE_NEWCGROUP)
	// Mounts made here do not propagate to the node. The node's mounts may still propagate in
	// through shared volumes.
	p.do("make mounts private", unix.SYS_MOUNT, 0, p.str("/"), 0, unix.MS_REC|unix.MS_SLAVE, 0)
	if !s.Opt.HostNet && s.Opt.NetOf == "" {
		p.loopbackUp()
	}
	for i, fs := range namespaceMounts() {
		p.makeFS(regMounts+i, fs)
	}
	p.do("answer", initproc.OpReply)
	return p
}

func (p *program) loopbackUp() {
	ifreq := make([]byte, 40)
	copy(ifreq, "lo")
	ifreq[16] = unix.IFF_UP | unix.IFF_RUNNING
	p.do("open socket", unix.SYS_SOCKET, unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0).Dst = regSocket
	p.do("set loopback up", unix.SYS_IOCTL, reg(regSocket), unix.SIOCSIFFLAGS, p.bytes(ifreq))
	p.do("close socket", unix.SYS_CLOSE, reg(regSocket))
}

// namespaceFS is a file system that exposes a namespace, so a process in that namespace must create
// it.
type namespaceFS struct {
	key   string // in box.mounts
	kind  string
	flags string // comma-separated options
}

// namespaceMounts lists a sandbox's namespace file systems. A failure to create one is reported
// only when a container needs it.
func namespaceMounts() []namespaceFS {
	list := []namespaceFS{{"proc", "proc", ""}, {"sysfs", "sysfs", ""}, {"mqueue", "mqueue", ""}}
	return append(list, cgroupMounts()...)
}

// makeFS creates a detached mount and stores its descriptor in register dst, or -1 on failure.
func (p *program) makeFS(dst int, fs namespaceFS) {
	const fsconfigCreate, fsconfigFlag = 6, 0
	first := len(p.ops)
	p.do("open file system", unix.SYS_FSOPEN, p.str(fs.kind), unix.FSOPEN_CLOEXEC).Dst = regFS
	for _, flag := range strings.FieldsFunc(fs.flags, func(c rune) bool { return c == ',' }) {
		p.do("set option", unix.SYS_FSCONFIG, reg(regFS), fsconfigFlag, p.str(flag), 0, 0)
	}
	p.do("create file system", unix.SYS_FSCONFIG, reg(regFS), fsconfigCreate, 0, 0, 0)
	p.do("mount", unix.SYS_FSMOUNT, reg(regFS), unix.FSMOUNT_CLOEXEC, 0).Dst = uint8(dst)
	p.do("close file system", unix.SYS_CLOSE, reg(regFS))
	for i := first; i < len(p.ops); i++ {
		p.ops[i].Flags |= initproc.IgnoreError | initproc.MinusOne
	}
}

// takeMount copies one of the child's mount descriptors into this process.
func (b *box) takeMount(key string) (int, error) {
	fd, ok := b.mounts[key]
	if !ok {
		return -1, holdfast.Errorf(holdfast.ErrUnsupported, "%s cannot be mounted in a sandbox with these namespaces", key)
	}
	own, err := unix.PidfdGetfd(b.child.pidfd, fd, 0)
	if err != nil {
		return -1, fmt.Errorf("take %s mount of the sandbox: %w", key, err)
	}
	return own, nil
}

// discard kills a sandbox and frees its resources.
func (r *Runtime) discard(b *box) {
	if b.child != nil {
		b.child.reap()
	}
	r.forgetBox(b.sandbox.ID)
	if b.mnt >= 0 {
		unix.Close(b.mnt)
	}
	if b.cgroup != nil {
		if err := b.cgroup.Remove(); err != nil {
			r.cfg.Log.Warn("remove cgroup", "sandbox", b.sandbox.ID, "err", err)
		}
	}
	r.ids.drop(b.sandbox.UIDs)
	if err := errors.Join(os.RemoveAll(r.boxDir(b.sandbox.ID)), os.RemoveAll(r.pipeDir(b.sandbox.ID))); err != nil {
		r.cfg.Log.Warn("remove directories of sandbox", "sandbox", b.sandbox.ID, "err", err)
	}
}
