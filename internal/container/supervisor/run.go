//go:build linux

package supervisor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/children"
	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func serve(ctx context.Context, cfg Config, l *net.UnixListener, upgrade upgradeFunc) error {
	defer l.Close()
	rt, err := openRuntime(cfg)
	if err != nil {
		return err
	}
	fence, err := openFence(cfg.Socket+".fence", rt, cfg.Runtime.Log)
	if err != nil {
		return errors.Join(err, rt.Close())
	}
	s := &server{runtime: rt, fence: fence, log: cfg.Runtime.Log, upgrade: upgrade, started: time.Now()}
	go cfg.Runtime.Children.Reap(ctx)
	var fencing sync.WaitGroup
	fencing.Go(func() { fence.run(ctx) })
	err = s.serve(ctx, l)
	err = errors.Join(err, fence.timer.Close())
	fencing.Wait()
	return errors.Join(err, fence.close(), rt.Close())
}

// listen binds the socket, replacing a stale one. It returns ErrConflict if a supervisor accepts
// connections there. The lock on the runtime's directory covers the race between two that start at
// once.
func listen(socket string) (*net.UnixListener, error) {
	if err := os.MkdirAll(filepath.Dir(socket), 0o711); err != nil {
		return nil, fmt.Errorf("create socket directory: %w", err)
	}
	if c, err := dial(socket); err == nil {
		c.Close()
		return nil, holdfast.Errorf(holdfast.ErrConflict, "a supervisor is already listening on %s", socket)
	}
	if err := os.Remove(socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("remove old socket: %w", err)
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", socket, err)
	}
	l.SetUnlinkOnClose(false) // a successor may inherit it
	if err := os.Chmod(socket, 0o600); err != nil {
		l.Close()
		return nil, fmt.Errorf("protect socket: %w", err)
	}
	return l, nil
}

// listenEnv passes the listening socket's descriptor number across an upgrade.
const listenEnv = "HOLDFAST_SUPERVISOR_LISTEN"

// Run is the supervisor's main function; args come from Config.Args. It returns nil when ctx is
// done.
func Run(ctx context.Context, args []string) error {
	cfg, err := ParseArgs(args)
	if err != nil {
		return err
	}
	cfg.Runtime.Log = slog.New(slog.NewTextHandler(os.Stderr, nil))
	if err := setupProcess(cfg); err != nil {
		return err
	}
	sock, err := inherit()
	if sock == nil && err == nil {
		sock, err = bind(cfg.Socket)
	}
	if err != nil {
		return err
	}
	defer sock.Close()
	failed := "" // the build that could not be executed
	for {
		next, err := runOnce(ctx, cfg, sock, failed)
		if err != nil || next == "" {
			return errors.Join(err, os.Remove(cfg.Socket))
		}
		cfg.Runtime.Log.Info("upgrade", "binary", next)
		failed = fileID(next)
		err = replace(next, sock)
		cfg.Runtime.Log.Error("upgrade", "binary", next, "err", err) // keep running this build
	}
}

// bind returns the listening socket as a file, which outlives the listeners created from it.
func bind(socket string) (*os.File, error) {
	l, err := listen(socket)
	if err != nil {
		return nil, err
	}
	defer l.Close()
	f, err := l.File()
	if err != nil {
		return nil, fmt.Errorf("keep socket: %w", err)
	}
	return f, nil
}

// setupProcess prepares this process to be the long-lived parent of all containers.
func setupProcess(cfg Config) error {
	const gcPercent = 50 // the heap is small, so collecting twice as often is cheap
	debug.SetGCPercent(gcPercent)
	signal.Ignore(syscall.SIGHUP, syscall.SIGPIPE)
	if err := children.Adopt(); err != nil {
		return err
	}
	if err := os.Chdir("/"); err != nil {
		return err
	}
	// Best effort: it needs CAP_SYS_RESOURCE.
	if err := os.WriteFile("/proc/self/oom_score_adj", []byte("-999"), 0); err != nil {
		cfg.Runtime.Log.Debug("protect from the OOM killer", "err", err)
	}
	debug.FreeOSMemory()
	return native.EnterCgroup(cfg.Runtime.CgroupParent, "supervisor", os.Getpid())
}

// inherit returns the listening socket passed on by an upgrade, or nil.
func inherit() (*os.File, error) {
	text := os.Getenv(listenEnv)
	if text == "" {
		return nil, nil
	}
	os.Unsetenv(listenEnv) //nolint:errcheck // never fails on Linux
	fd, err := strconv.Atoi(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", listenEnv, err)
	}
	unix.CloseOnExec(fd)
	return os.NewFile(uintptr(fd), "supervisor.sock"), nil
}

// runOnce serves until ctx is done or a client requests an upgrade, and returns the new binary's
// path. It rejects upgrades to the build identified by failed.
func runOnce(ctx context.Context, cfg Config, sock *os.File, failed string) (next string, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l, err := net.FileListener(sock)
	if err != nil {
		return "", fmt.Errorf("listen: %w", err)
	}
	var once sync.Once
	err = serve(ctx, cfg, l.(*net.UnixListener), func(binary string) (func(), error) {
		if err := unix.Access(binary, unix.X_OK); err != nil {
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "upgrade to %s: %w", binary, err)
		}
		if failed != "" && fileID(binary) == failed {
			return nil, holdfast.Errorf(holdfast.ErrUnsupported, "upgrade to %s: it cannot be executed", binary)
		}
		once.Do(func() { next = binary })
		return cancel, nil
	})
	return next, err
}

// replace execs binary and returns only on failure. Clients that connect in the meantime wait in
// the socket's backlog.
func replace(binary string, sock *os.File) error {
	fd, err := unix.FcntlInt(sock.Fd(), unix.F_DUPFD, 0) // without close-on-exec
	if err != nil {
		return fmt.Errorf("keep socket: %w", err)
	}
	env := append(os.Environ(), listenEnv+"="+strconv.Itoa(fd))
	err = syscall.Exec(binary, os.Args, env)
	unix.Close(fd)
	return fmt.Errorf("execute %s: %w", binary, err)
}
