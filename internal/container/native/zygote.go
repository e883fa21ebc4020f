//go:build linux

package native

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/children"
	"github.com/holdfast/holdfast/internal/container/native/initproc"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// zygote is the process that clones the runtime's children. It is started on first use and
// restarted if it dies.
type zygote struct {
	children *children.Set

	mu   sync.Mutex
	self *selfImage
	proc *os.Process
	sock int // -1: not running
}

// child is a child process that receives programs on ctl.
type child struct {
	children *children.Set

	pid   int // on the node
	pidfd int
	ctl   int
}

// open opens a pidfd for a new child and registers it in children.
func (c *child) open() (err error) {
	if c.pidfd, err = unix.PidfdOpen(c.pid, 0); err != nil {
		c.pidfd = -1
		c.close()
		return fmt.Errorf("open process %d: %w", c.pid, err)
	}
	c.children.Add(c.pid)
	return nil
}

// close closes the child's descriptors. A waiting child exits, unless it listens for another
// runtime.
func (c *child) close() {
	if c.ctl >= 0 {
		unix.Close(c.ctl)
		c.ctl = -1
	}
	if c.pidfd >= 0 {
		unix.Close(c.pidfd)
		c.pidfd = -1
	}
}

// openNamespace returns a descriptor for one of the child's namespaces, or -1 with an error.
func (c *child) openNamespace(name string) (int, error) {
	fd, err := unix.Open(fmt.Sprintf("/proc/%d/ns/%s", c.pid, name), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("open %s namespace: %w", name, err)
	}
	return fd, nil
}

// reap kills the child and waits for it.
func (c *child) reap() {
	_ = unix.PidfdSendSignal(c.pidfd, unix.SIGKILL, nil, 0) // ESRCH if it is already dead
	c.wait()
}

// wait waits for the child to exit and returns its exit code.
func (c *child) wait() int {
	code, ended, _ := pidfd.Reap(c.pidfd, 0)
	if !ended { // adopted from a crashed runtime, so not our child
		code = pidfd.UnknownExit
	}
	c.children.Remove(c.pid)
	c.close()
	return code
}

// spawn clones a child with the namespaces in flags. If address is set, the child listens there, so
// that another runtime can adopt it. Otherwise it exits with this process.
func (z *zygote) spawn(flags uint64, address string) (*child, error) {
	z.mu.Lock()
	defer z.mu.Unlock()
	defer z.children.BeginFork()()
	for attempt := 0; ; attempt++ {
		if z.sock < 0 {
			if err := z.start(); err != nil {
				return nil, err
			}
		}
		c, err := z.request(flags, address)
		if err == nil || attempt > 0 || !errors.Is(err, errZygoteGone) {
			return c, err
		}
		z.stop()
	}
}

var errZygoteGone = errors.New("zygote is gone")

func (z *zygote) request(flags uint64, address string) (*child, error) {
	ours, theirs, err := controlSocket(address)
	if err != nil {
		return nil, fmt.Errorf("create control socket: %w", err)
	}
	defer unix.Close(theirs)
	resp, err := z.roundTrip(initproc.Request{Flags: flags}, theirs)
	if err != nil {
		unix.Close(ours)
		if address != "" {
			err = errors.Join(err, os.Remove(address))
		}
		return nil, err
	}
	c := &child{children: z.children, pid: int(resp.PID), ctl: ours}
	return c, c.open()
}

func (z *zygote) roundTrip(req initproc.Request, socket int) (resp initproc.Response, err error) {
	msg := unsafe.Slice((*byte)(unsafe.Pointer(&req)), unsafe.Sizeof(req))
	if err := unix.Sendmsg(z.sock, msg, unix.UnixRights(socket), nil, unix.MSG_NOSIGNAL); err != nil {
		return resp, errors.Join(errZygoteGone, err)
	}
	buf := unsafe.Slice((*byte)(unsafe.Pointer(&resp)), unsafe.Sizeof(resp))
	n, err := ignoreEINTR(func() (int, error) { return unix.Read(z.sock, buf) })
	if err != nil || n != len(buf) {
		return resp, errors.Join(errZygoteGone, err)
	}
	if resp.Errno != 0 {
		return resp, os.NewSyscallError("clone", syscall.Errno(resp.Errno))
	}
	return resp, nil
}

// controlSocket returns both ends of a control connection. If address is set, theirs is a socket
// listening there.
func controlSocket(address string) (ours, theirs int, err error) {
	const kind = unix.SOCK_SEQPACKET | unix.SOCK_CLOEXEC
	if address == "" {
		pair, err := unix.Socketpair(unix.AF_UNIX, kind, 0)
		return pair[0], pair[1], err
	}
	theirs, err = unix.Socket(unix.AF_UNIX, kind, 0)
	if err != nil {
		return -1, -1, err
	}
	err = atAddress(address, func(short string) error {
		if err := unix.Bind(theirs, &unix.SockaddrUnix{Name: short}); err != nil {
			return err
		}
		return unix.Listen(theirs, 1)
	})
	if err == nil {
		ours, err = connectControl(address)
	}
	if err != nil {
		unix.Close(theirs)
		return -1, -1, err
	}
	return ours, theirs, nil
}

// connectControl connects to the child that listens at address.
func connectControl(address string) (int, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	err = atAddress(address, func(short string) error { return unix.Connect(fd, &unix.SockaddrUnix{Name: short}) })
	if err != nil {
		unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// atAddress calls use with an alias for address that fits in sockaddr_un.
func atAddress(address string, use func(string) error) error {
	dir, err := unix.Open(filepath.Dir(address), unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	return use(filepath.Join(fdPath(dir), filepath.Base(address)))
}

func (z *zygote) start() error {
	if z.self.replaced() {
		copied, err := memfdSelf()
		if err != nil {
			return err
		}
		z.self.close()
		z.self = copied
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("create zygote socket: %w", err)
	}
	theirs := os.NewFile(uintptr(pair[1]), "zygote")
	defer theirs.Close()
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		unix.Close(pair[0])
		return err
	}
	defer null.Close()
	proc, err := os.StartProcess(z.self.path(), []string{initproc.Name}, &os.ProcAttr{
		Dir: "/",
		// GOMAXPROCS=1 saves a thread. Setsid keeps terminal signals away from the zygote.
		Env:   []string{"GOMAXPROCS=1"},
		Files: []*os.File{null, null, null, theirs},
		Sys:   &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		unix.Close(pair[0])
		return fmt.Errorf("start zygote: %w", err)
	}
	z.sock, z.proc = pair[0], proc
	z.children.Add(proc.Pid)
	// Containers must not inherit the supervisor's OOM protection.
	if err := writeFile("/proc/"+strconv.Itoa(proc.Pid)+"/oom_score_adj", "0"); err != nil {
		z.stop()
		return fmt.Errorf("reset OOM score of zygote: %w", err)
	}
	return nil
}

// stop terminates the zygote. Its children keep running.
func (z *zygote) stop() {
	if z.sock < 0 {
		return
	}
	unix.Close(z.sock)
	z.sock = -1
	_, _ = z.proc.Wait() // the exit status does not matter
	z.children.Remove(z.proc.Pid)
}

// close stops the zygote permanently.
func (z *zygote) close() {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.stop()
	z.self.close()
}
