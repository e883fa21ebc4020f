//go:build linux

package native

import (
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/cgroup"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// ctr is a running or exited container.
type ctr struct {
	id     string
	cgroup *cgroup.Group
	image  *imageMount    // nil if unused or released
	io     *stdio.Streams // nil if adopted after it exited
	done   chan struct{}  // closed once the exit status is on disk
	freed  chan struct{}  // closed once everything but the record is released
	proc   *pidfd.Process // the main process; nil if adopted after it exited

	mu    sync.Mutex
	state container.Status

	saving sync.Mutex
	record record
}

func (c *ctr) status() container.Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state
}

func (c *ctr) exited() bool { return c.status().Phase == container.Exited }

// kill kills all of the container's processes.
func (c *ctr) kill() error {
	_ = c.proc.Signal(unix.SIGKILL) // this kills its whole PID namespace
	err := c.cgroup.KillAll()
	if err != nil && c.exited() { // its cgroup is being removed
		return nil
	}
	return err
}

// change updates the container's status and publishes it. All watchers see changes in the same
// order.
func (r *Runtime) change(c *ctr, f func(*container.Status)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c.mu.Lock()
	f(&c.state)
	s := c.state
	c.mu.Unlock()
	r.hub.Publish(s)
}

// record writes the container's record before its program runs, so that it can be adopted after a
// crash.
func (s *starting) record() error {
	b, r := s.box, s.r
	stat, err := pidfd.ReadStat(b.child.pid)
	if err != nil {
		return err
	}
	c := &ctr{id: s.spec.ID, cgroup: b.cgroup, done: make(chan struct{}), freed: make(chan struct{})}
	c.state = container.Status{
		ID: s.spec.ID, Phase: container.Running, PID: b.child.pid, Sandbox: b.sandbox, Labels: s.spec.Labels, Started: r.cfg.Now(),
	}
	c.record = record{
		Version: recordVersion, Boot: r.cfg.BootID, StartTime: stat.StartTime, Status: c.state,
		Process: s.spec.OCI.Process, Seccomp: s.spec.OCI.Linux.Seccomp, User: s.spec.User, Groups: s.spec.Groups,
		Log: s.spec.Log, Hold: s.spec.Hold, Slots: s.slots,
	}
	s.ctr = c
	return c.record.write(r.recordPath(c), false)
}

// storeStreams puts the terminal and stdin descriptors in the fd store, so that they survive this
// process.
func (s *starting) storeStreams() error {
	files := s.io.Files()
	for _, kept := range []struct {
		slot int
		file *os.File
	}{{s.slots.Terminal, files.Terminal}, {s.slots.Stdin, files.Stdin}} {
		if kept.file == nil {
			continue
		}
		if err := s.r.fdStore.put(kept.slot, rawFD(kept.file)); err != nil {
			return err
		}
	}
	return nil
}

func rawFD(f *os.File) int {
	own := -1
	if raw, err := f.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { own = int(fd) }) // the kernel refuses -1
	}
	return own
}

// save changes the container's record and writes it.
func (c *ctr) save(r *Runtime, durable bool, change func(*record)) error {
	c.saving.Lock()
	defer c.saving.Unlock()
	change(&c.record)
	return c.record.write(r.recordPath(c), durable)
}

func (r *Runtime) recordPath(c *ctr) string {
	return filepath.Join(r.boxDir(c.state.Sandbox.ID), recordFile)
}

// started registers the container and waits for its exit in the background.
func (r *Runtime) started(s *starting) container.Status {
	c := s.ctr
	c.image, c.io = s.image, s.io
	var err error
	if c.proc, err = pidfd.Of(s.box.child.pidfd); err != nil {
		r.cfg.Log.Error("watch container", "container", c.id, "err", err)
	}
	s.box.child.pidfd = -1
	s.ends.Close()
	s.io.Start(r.cfg.Stdout, r.cfg.Stderr)
	r.mu.Lock()
	delete(r.claimed, c.id)
	r.containers[c.id] = c
	r.mu.Unlock()
	r.change(c, func(*container.Status) {})
	status := c.status()
	r.storing.Add(1)
	r.background.Go(func() {
		err := c.proc.Use(func(fd int) error { return r.fdStore.put(s.slots.Process, fd) })
		if err != nil {
			r.cfg.Log.Warn("store process descriptor", "container", c.id, "err", err)
		}
		s.close()
		s.box.close()
		r.forgetBox(s.box.sandbox.ID)
		r.storing.Done()
		r.await(c)
	})
	return status
}

// close releases the descriptors that only the start needed.
func (s *starting) close() {
	for _, m := range s.mounts {
		m.close()
	}
	for _, fd := range []int{s.root, s.null} {
		if fd >= 0 {
			unix.Close(fd)
		}
	}
}

// abort cleans up after a failed start.
func (s *starting) abort() {
	r := s.r
	s.close()
	s.ends.Close()
	s.io.Close()
	r.discard(s.box)
	if err := r.fdStore.drop(s.slots.list()...); err != nil {
		r.cfg.Log.Warn("clear descriptor store", "container", s.spec.ID, "err", err)
	}
	r.dropImage(s.image)
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.claimed, s.spec.ID)
}

// detach stops watching the container, so that another runtime can adopt it.
func (c *ctr) detach() {
	if c.exited() {
		return
	}
	c.proc.Close()
	c.io.Close()
}

// await waits for the container to exit and cleans up after it.
func (r *Runtime) await(c *ctr) {
	code, err := r.cfg.Children.Wait(c.proc, c.state.PID, c.record.StartTime)
	if err != nil { // the runtime is closing; the next one will see the exit
		return
	}
	if err := c.cgroup.KillAll(); err != nil {
		r.cfg.Log.Warn("kill the container's remaining processes", "container", c.id, "err", err)
	}
	oom := c.cgroup.OOMKills() > 0
	c.io.Finish()
	r.recordExit(c, code, oom)
	r.release(c)
}

// recordExit syncs the exit status to disk and then publishes it.
func (r *Runtime) recordExit(c *ctr, code int, oom bool) {
	finish := func(s *container.Status) {
		s.Phase, s.ExitCode, s.OOM, s.Finished = container.Exited, code, oom, r.cfg.Now()
	}
	if err := c.save(r, true, func(rec *record) { finish(&rec.Status) }); err != nil {
		r.cfg.Log.Error("record exit", "container", c.id, "err", err)
	}
	r.change(c, finish)
	close(c.done)
}

// release frees an exited container's resources.
func (r *Runtime) release(c *ctr) {
	defer close(c.freed)
	if err := c.cgroup.Remove(); err != nil {
		r.cfg.Log.Warn("remove cgroup", "container", c.id, "err", err)
	}
	c.proc.Close()
	if err := r.fdStore.drop(c.record.Slots.list()...); err != nil {
		r.cfg.Log.Warn("clear descriptor store", "container", c.id, "err", err)
	}
	r.ids.drop(c.status().Sandbox.UIDs)
	r.dropImage(c.image)
	r.removeLayer(c)
	r.removeAll(r.pipeDir(c.state.Sandbox.ID))
}
