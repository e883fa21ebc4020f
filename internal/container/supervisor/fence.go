//go:build linux

package supervisor

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Fence is until when fenced containers may run, by this machine's CLOCK_BOOTTIME, which counts suspended time too. The
// agent moves it with each renewal of its node's lease; when it is passed the supervisor kills, whatever the agent does.
// Zero: no limit, as in a cluster of one.
type Fence struct {
	Until time.Duration `json:"until"`
}

// Boottime is the clock of Fence.
func Boottime() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic(err) // every kernel that has namespaces has it
	}
	return time.Duration(ts.Nano())
}

// fence kills the fenced containers when their time is over, and lets none start then. The time is in shared memory of
// a file, so that a supervisor that was killed and started again goes on with it.
type fence struct {
	runtime container.Runtime
	log     *slog.Logger
	page    []byte // the file's; 8 bytes of it are used
	timer   *os.File

	mu     sync.Mutex
	fenced map[string]bool // by container ID: killed by the fence
	moving sync.Mutex      // held by set: the timer is that of the page
}

// openFence maps the file, which it makes if it is not there.
func openFence(path string, rt container.Runtime, log *slog.Logger) (*fence, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open fence: %w", err)
	}
	defer f.Close()
	size := os.Getpagesize()
	if err := f.Truncate(int64(size)); err != nil {
		return nil, fmt.Errorf("size fence: %w", err)
	}
	page, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map fence: %w", err)
	}
	fd, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		unix.Munmap(page) //nolint:errcheck // the other error tells
		return nil, fmt.Errorf("make timer of fence: %w", err)
	}
	fence := &fence{
		runtime: rt, log: log, page: page, timer: os.NewFile(uintptr(fd), "fence-timer"), fenced: make(map[string]bool),
	}
	if err := fence.arm(fence.until()); err != nil { // what an earlier supervisor left
		return nil, errors.Join(err, fence.timer.Close(), fence.close())
	}
	return fence, nil
}

func (f *fence) word() *int64 { return (*int64)(unsafe.Pointer(&f.page[0])) }

// until is the time limit; 0 when there is none.
func (f *fence) until() time.Duration { return time.Duration(atomic.LoadInt64(f.word())) }

func (f *fence) passed() bool {
	until := f.until()
	return until != 0 && Boottime() >= until
}

// set moves the fence. One that is passed already cuts at once.
func (f *fence) set(to Fence) error {
	if to.Until < 0 {
		return holdfast.Errorf(holdfast.ErrInvalid, "fence at %v", to.Until)
	}
	f.moving.Lock()
	defer f.moving.Unlock()
	atomic.StoreInt64(f.word(), int64(to.Until))
	return f.arm(to.Until)
}

// arm makes the timer fire at the given time of CLOCK_BOOTTIME, or never.
func (f *fence) arm(at time.Duration) error {
	raw, err := f.timer.SyscallConn()
	if err != nil {
		return fmt.Errorf("arm fence: %w", err)
	}
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(at))}
	if cerr := raw.Control(func(fd uintptr) { err = unix.TimerfdSettime(int(fd), unix.TFD_TIMER_ABSTIME, &spec, nil) }); cerr != nil {
		err = cerr
	}
	if err != nil {
		return fmt.Errorf("arm fence: %w", err)
	}
	return nil
}

// run cuts whenever the fence is passed, until the timer is closed.
func (f *fence) run(ctx context.Context) {
	var fired [8]byte
	for {
		if _, err := f.timer.Read(fired[:]); err != nil {
			if !errors.Is(err, os.ErrClosed) {
				f.log.Error("wait at fence", "err", err)
			}
			return
		}
		if binary.NativeEndian.Uint64(fired[:]) > 0 && f.passed() {
			f.cut(ctx)
		}
	}
}

// cut kills the fenced containers that run, again and again while some are left and the fence is not moved.
func (f *fence) cut(ctx context.Context) {
	const again = 20 * time.Millisecond
	for f.passed() && ctx.Err() == nil {
		left := f.left(ctx)
		if len(left) == 0 {
			return
		}
		var kills sync.WaitGroup
		for _, id := range left {
			kills.Go(func() { f.kill(ctx, id) })
		}
		kills.Wait()
		pause.For(ctx, again) //nolint:errcheck // the loop asks ctx
	}
}

func (f *fence) kill(ctx context.Context, id string) {
	f.mu.Lock()
	first := !f.fenced[id]
	f.fenced[id] = true
	f.mu.Unlock()
	if first {
		f.log.Warn("kill container: the node's lease has run out", "id", id)
	}
	if err := f.runtime.Kill(ctx, id); err != nil && !errors.Is(err, holdfast.ErrNotFound) {
		f.log.Error("kill container at fence", "id", id, "err", err)
	}
}

// left returns the fenced containers that have not ended.
func (f *fence) left(ctx context.Context) []string {
	all, err := f.runtime.List(ctx)
	if err != nil {
		f.log.Error("list containers at fence", "err", err)
	}
	var ids []string
	for _, s := range all {
		if s.Labels[container.FencedLabel] != "" && (s.Phase == container.Running || s.Phase == container.Paused) {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// start starts a container, unless it is fenced and its time is over. One whose time ends meanwhile is killed.
func (f *fence) start(ctx context.Context, spec container.Spec) (container.Status, error) {
	fenced := spec.Labels[container.FencedLabel] != ""
	if fenced && f.passed() {
		return container.Status{}, holdfast.Errorf(holdfast.ErrUnavailable, "start container %s: the node's lease has run out", spec.ID)
	}
	status, err := f.runtime.Start(ctx, spec)
	if err == nil && fenced && f.passed() {
		f.cut(ctx)
	}
	return status, err
}

// mark tells in status what the fence did.
func (f *fence) mark(status container.Status) container.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	status.Fenced = f.fenced[status.ID]
	return status
}

// forget lets go of a container that is removed.
func (f *fence) forget(id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.fenced, id)
}

// close comes after run has ended, which closing the timer makes it do.
func (f *fence) close() error {
	return unix.Munmap(f.page)
}
