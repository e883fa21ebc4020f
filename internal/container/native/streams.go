//go:build linux

package native

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/passwd"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// streams are a container's standard streams. Outputs are FIFOs that the container holds open
// read-write. Its writes therefore still succeed if this process dies, and the next runtime reopens
// the FIFOs by name.
type streams struct {
	dir  string // holds the FIFOs
	ends [3]int // the container's ends; -1 once closed here
	log  *stdio.Log
	out  *stdio.Stream
	err  *stdio.Stream // nil with a terminal
	tty  *os.File      // the terminal's master; nil: none

	mu    sync.Mutex
	stdin *os.File // our end; nil: none, or closed
}

// openStreams opens the streams of a container that is about to start. dir holds its pipes, pts is its /dev/pts.
func openStreams(dir string, spec container.Spec, pts int, now func() time.Time) (_ *streams, err error) {
	s := &streams{dir: dir, ends: [3]int{-1, -1, -1}, log: stdio.NewLog(spec.Log, now)}
	defer func() {
		if err != nil {
			s.close()
		}
	}()
	if spec.OCI.Process.Terminal {
		return s, s.openTerminal(pts, spec)
	}
	if s.out, s.ends[1], err = s.openOutput("stdout"); err != nil {
		return nil, err
	}
	if s.err, s.ends[2], err = s.openOutput("stderr"); err != nil {
		return nil, err
	}
	if spec.Stdin {
		return s, s.openInput()
	}
	s.ends[0], err = unix.Open(os.DevNull, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	return s, err
}

// openOutput opens both ends of an output FIFO. theirs is the container's end.
func (s *streams) openOutput(name string) (ours *stdio.Stream, theirs int, err error) {
	theirs, err = unix.Open(filepath.Join(s.dir, name), unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, -1, fmt.Errorf("open %s: %w", name, err)
	}
	ours, err = s.reopenOutput(name)
	if err != nil {
		unix.Close(theirs)
		return nil, -1, err
	}
	return ours, theirs, nil
}

// reopenOutput opens our end of an output.
func (s *streams) reopenOutput(name string) (*stdio.Stream, error) {
	f, err := os.OpenFile(filepath.Join(s.dir, name), os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", name, err)
	}
	return stdio.NewStream(name, f, s.log), nil
}

// makePipe creates a FIFO with mode 0666, so that any container user can reopen it as /dev/stdout.
func makePipe(path string) error {
	if err := unix.Mkfifo(path, 0o666); err != nil {
		return fmt.Errorf("create pipe: %w", err)
	}
	if err := unix.Chmod(path, 0o666); err != nil {
		return fmt.Errorf("create pipe: %w", err)
	}
	return nil
}

// openInput creates the stdin FIFO. The container reads EOF when the runtime closes its end.
func (s *streams) openInput() (err error) {
	path := filepath.Join(s.dir, "stdin")
	if err := makePipe(path); err != nil {
		return err
	}
	if s.ends[0], err = unix.Open(path, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0); err != nil {
		return fmt.Errorf("open stdin: %w", err)
	}
	if s.stdin, err = os.OpenFile(path, os.O_WRONLY, 0); err != nil {
		return fmt.Errorf("open stdin: %w", err)
	}
	return unix.SetNonblock(s.ends[0], false)
}

// openTerminal makes a terminal on the container's own /dev/pts.
func (s *streams) openTerminal(pts int, spec container.Spec) error {
	if pts < 0 {
		return holdfast.Errorf(holdfast.ErrInvalid, "a terminal needs a devpts mount at /dev/pts")
	}
	master, slave, err := newTerminal(pts)
	if err != nil {
		return err
	}
	s.ends[0] = slave
	if size := spec.OCI.Process.ConsoleSize; size != nil {
		err = resize(master, uint16(size.Height), uint16(size.Width))
	}
	s.tty = os.NewFile(uintptr(master), "terminal")
	if err != nil {
		return err
	}
	if s.out, err = s.terminalOutput(); err != nil {
		return err
	}
	for i := 1; i < 3; i++ {
		if s.ends[i], err = unix.FcntlInt(uintptr(slave), unix.F_DUPFD_CLOEXEC, 0); err != nil {
			return fmt.Errorf("copy terminal: %w", err)
		}
	}
	return nil
}

// terminalOutput returns a stream of the terminal's output.
func (s *streams) terminalOutput() (*stdio.Stream, error) {
	if s.tty == nil {
		return nil, errors.New("the terminal is lost")
	}
	f, err := stdio.Dup(s.tty)
	if err != nil {
		return nil, err
	}
	return stdio.NewStream("stdout", f, s.log), nil
}

// newTerminal opens a pseudoterminal on a devpts mount. The master is non-blocking.
func newTerminal(pts int) (master, slave int, err error) {
	master, err = unix.Openat(pts, "ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return -1, -1, fmt.Errorf("open terminal: %w", err)
	}
	if err = unix.IoctlSetPointerInt(master, unix.TIOCSPTLCK, 0); err == nil {
		slave, err = openPeer(master)
	}
	if err != nil {
		unix.Close(master)
		return -1, -1, fmt.Errorf("unlock terminal: %w", err)
	}
	return master, slave, nil
}

// openPeer opens a terminal's other end without a path (CVE-2025-52565).
func openPeer(master int) (int, error) {
	const flags = unix.O_RDWR | unix.O_NOCTTY | unix.O_CLOEXEC
	fd, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(master), unix.TIOCGPTPEER, flags)
	if errno != 0 {
		return -1, errno
	}
	return int(fd), nil
}

func resize(master int, rows, cols uint16) error {
	if err := unix.IoctlSetWinsize(master, unix.TIOCSWINSZ, &unix.Winsize{Row: rows, Col: cols}); err != nil {
		return fmt.Errorf("resize terminal: %w", err)
	}
	return nil
}

// child returns the container's ends, in order.
func (s *streams) child() []int { return s.ends[:] }

// redirect applies Config.Stdout and Config.Stderr. It must precede start.
func (s *streams) redirect(stdout, stderr io.Writer) {
	if s.out.Redirect = stdout; s.err != nil {
		s.err.Redirect = stderr
	}
}

// start begins copying output. The container must already have its ends.
func (s *streams) start() {
	s.closeEnds()
	go s.out.Run()
	if s.err != nil {
		go s.err.Run()
	}
}

func (s *streams) closeEnds() {
	for i, fd := range s.ends {
		if fd >= 0 {
			unix.Close(fd)
		}
		s.ends[i] = -1
	}
}

// finish waits until all output is logged. All of the container's processes must have exited.
func (s *streams) finish() {
	if s == nil {
		return
	}
	const timeout = 2 * time.Second // in case a descriptor was passed to a process outside the container
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	for _, stream := range []*stdio.Stream{s.out, s.err} {
		if stream == nil {
			continue
		}
		select {
		case <-stream.Done():
		case <-timer.C:
			stream.Stop()
		}
	}
	s.close()
}

// detach closes the runtime's ends. The container keeps its own.
func (s *streams) detach() {
	if s == nil {
		return
	}
	for _, stream := range []*stdio.Stream{s.out, s.err} {
		if stream != nil {
			stream.Stop()
			<-stream.Done()
		}
	}
	s.closeStdin() //nolint:errcheck // only releases a descriptor
	if s.tty != nil {
		s.tty.Close()
	}
	s.log.Close()
}

func (s *streams) closeStdin() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stdin == nil {
		return nil
	}
	err := s.stdin.Close()
	s.stdin = nil
	return err
}

// close closes all descriptors and the log.
func (s *streams) close() {
	s.closeEnds()
	for _, stream := range []*stdio.Stream{s.out, s.err} {
		if stream != nil {
			stream.Stop()
		}
	}
	s.closeStdin() //nolint:errcheck // only releases a descriptor
	if s.tty != nil {
		s.tty.Close()
	}
	s.log.Close()
}

// chownStreams makes the container's user the owner of its streams.
func (s *starting) chownStreams(root rooted) error {
	if s.io.tty == nil {
		return chownPipes(s.io.child(), root, s.launch.user)
	}
	return s.placeConsole(root)
}

// chownPipes makes u the owner of the pipes among ends. That lets u reopen them as /dev/stdout, and
// lets the container's root chown them.
func chownPipes(ends []int, root rooted, u passwd.User) error {
	for _, fd := range ends {
		var st unix.Stat_t
		err := unix.Fstat(fd, &st)
		if err == nil && st.Mode&unix.S_IFMT == unix.S_IFIFO { // not the node's /dev/null
			err = unix.Fchown(fd, root.owner+int(u.UID), root.owner)
		}
		if err != nil {
			return fmt.Errorf("set owner of standard streams: %w", err)
		}
	}
	return nil
}

// placeConsole mounts the terminal at /dev/console.
func (s *starting) placeConsole(root rooted) error {
	if err := unix.Fchown(s.io.ends[0], root.owner+int(s.launch.user.UID), root.owner+ttyGroup); err != nil {
		return fmt.Errorf("set owner of terminal: %w", err)
	}
	target, err := root.mkfile("/dev/console")
	if err != nil {
		return fmt.Errorf("make /dev/console: %w", err)
	}
	defer unix.Close(target)
	fd, err := cloneTree(s.io.ends[0], "", false)
	if err != nil {
		return fmt.Errorf("copy terminal: %w", err)
	}
	defer unix.Close(fd)
	if err := attach(fd, target); err != nil {
		return fmt.Errorf("mount /dev/console: %w", err)
	}
	return nil
}

// ttyGroup is the conventional GID of the tty group, as on Debian.
const ttyGroup = 5
