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

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Fence is the deadline for fenced containers, on the local CLOCK_BOOTTIME, which includes time
// spent suspended. The agent extends it on each renewal of the node's lease. When it passes, the
// supervisor kills those containers regardless of the agent's state. Zero means no deadline, as in
// a single-node cluster.
type Fence struct {
	Until time.Duration `json:"until"`
}

// Boottime returns the current CLOCK_BOOTTIME, the clock that Fence uses.
func Boottime() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic(err) // every kernel with namespaces has this clock
	}
	return time.Duration(ts.Nano())
}

// fence kills fenced containers when the deadline passes and then refuses to start new ones. The
// deadline lives in a memory-mapped file, so it survives a supervisor crash.
type fence struct {
	runtime container.Runtime
	log     *slog.Logger
	page    []byte // the mapped file; the first 8 bytes are the deadline
	timer   *os.File

	mu     sync.Mutex
	fenced map[string]bool // by container ID: killed by the fence
	setMu  sync.Mutex      // held by set, to keep timer and page consistent
}

// openFence maps the file at path, creating it if necessary.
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
		unix.Munmap(page) //nolint:errcheck // the timer error is reported
		return nil, fmt.Errorf("create fence timer: %w", err)
	}
	fence := &fence{
		runtime: rt, log: log, page: page, timer: os.NewFile(uintptr(fd), "fence-timer"), fenced: make(map[string]bool),
	}
	if err := fence.arm(fence.until()); err != nil { // the previous supervisor's deadline
		return nil, errors.Join(err, fence.timer.Close(), fence.close())
	}
	return fence, nil
}

func (f *fence) word() *int64 { return (*int64)(unsafe.Pointer(&f.page[0])) }

// until returns the deadline, or 0 if there is none.
func (f *fence) until() time.Duration { return time.Duration(atomic.LoadInt64(f.word())) }

func (f *fence) passed() bool {
	until := f.until()
	return until != 0 && Boottime() >= until
}

// set changes the deadline. A deadline in the past is enforced immediately.
func (f *fence) set(to Fence) error {
	if to.Until < 0 {
		return holdfast.Errorf(holdfast.ErrInvalid, "invalid fence deadline %v", to.Until)
	}
	f.setMu.Lock()
	defer f.setMu.Unlock()
	atomic.StoreInt64(f.word(), int64(to.Until))
	return f.arm(to.Until)
}

// arm sets the timer to fire at the given CLOCK_BOOTTIME. Zero disarms it.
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

// run enforces the deadline each time it passes, until the timer is closed.
func (f *fence) run(ctx context.Context) {
	var fired [8]byte
	for {
		if _, err := f.timer.Read(fired[:]); err != nil {
			if !errors.Is(err, os.ErrClosed) {
				f.log.Error("wait for fence deadline", "err", err)
			}
			return
		}
		if binary.NativeEndian.Uint64(fired[:]) > 0 && f.passed() {
			f.enforce(ctx)
		}
	}
}

// enforce kills fenced containers, repeating until none is left or the deadline is extended.
func (f *fence) enforce(ctx context.Context) {
	const again = 20 * time.Millisecond
	for f.passed() && ctx.Err() == nil {
		left := f.remaining(ctx)
		if len(left) == 0 {
			return
		}
		var kills sync.WaitGroup
		for _, id := range left {
			kills.Go(func() { f.kill(ctx, id) })
		}
		kills.Wait()
		pause.For(ctx, again) //nolint:errcheck // the loop checks ctx
	}
}

// kill does not wait for its log messages, because the log's disk may hang.
func (f *fence) kill(ctx context.Context, id string) {
	f.mu.Lock()
	first := !f.fenced[id]
	f.fenced[id] = true
	f.mu.Unlock()
	if first {
		go f.log.Warn("kill container: the node's lease has expired", "id", id)
	}
	if err := f.runtime.Kill(ctx, id); err != nil && first && !errors.Is(err, holdfast.ErrNotFound) {
		go f.log.Error("kill fenced container", "id", id, "err", err)
	}
}

// remaining returns the IDs of fenced containers that have not exited.
func (f *fence) remaining(ctx context.Context) []string {
	all, err := f.runtime.List(ctx)
	if err != nil {
		f.log.Error("list containers to fence", "err", err)
	}
	var ids []string
	for _, s := range all {
		if s.Labels[container.FencedLabel] != "" && (s.Phase == container.Running || s.Phase == container.Paused) {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// start starts a container, unless it is fenced and the deadline has passed. If the deadline passes
// during the start, the container is killed.
func (f *fence) start(ctx context.Context, spec container.Spec) (container.Status, error) {
	fenced := spec.Labels[container.FencedLabel] != ""
	if fenced && f.passed() {
		return container.Status{}, holdfast.Errorf(holdfast.ErrUnavailable, "start container %s: the node's lease has expired", spec.ID)
	}
	status, err := f.runtime.Start(ctx, spec)
	if err == nil && fenced && f.passed() {
		f.enforce(ctx)
	}
	return status, err
}

// mark sets status.Fenced if the fence killed the container.
func (f *fence) mark(status container.Status) container.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	status.Fenced = f.fenced[status.ID]
	return status
}

// forget drops the record of a removed container.
func (f *fence) forget(id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.fenced, id)
}

// close unmaps the file. The caller must first close the timer and wait for run to return.
func (f *fence) close() error {
	return unix.Munmap(f.page)
}
