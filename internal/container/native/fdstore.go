//go:build linux

package native

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/cgroup"
	"github.com/holdfast/holdfast/internal/container/native/initproc"
)

// fdStore is a helper process that keeps descriptors open across runtime crashes and restarts, like
// systemd's file descriptor store. It holds terminal masters, the write ends of stdin, and a pidfd
// for each container. On Linux 6.15 and later, a pidfd yields the exit code even after another
// process has reaped the container. The helper is a child of the zygote and does nothing else.
type fdStore struct {
	runtime *Runtime

	mu    sync.Mutex
	child *child // nil until first use
	used  map[int]bool
}

// slots are descriptor numbers in the fd store. 0 means unused.
type slots struct {
	Process  int `json:"process,omitempty"`
	Terminal int `json:"terminal,omitempty"`
	Stdin    int `json:"stdin,omitempty"`
}

func (s slots) list() []int { return []int{s.Process, s.Terminal, s.Stdin} }

const firstSlot = 64

func (v *fdStore) file(name string) string {
	return filepath.Join(v.runtime.cfg.RunDir, "fdstore."+name)
}

// reserve returns the number of a free slot.
func (v *fdStore) reserve() int {
	v.mu.Lock()
	defer v.mu.Unlock()
	for slot := firstSlot; ; slot++ {
		if !v.used[slot] {
			v.used[slot] = true
			return slot
		}
	}
}

// put copies fd into a reserved slot.
func (v *fdStore) put(slot, fd int) error {
	var p program
	p.do("keep descriptor", unix.SYS_DUP3, reg(1), slot, 0)
	p.do("close copy", unix.SYS_CLOSE, reg(1))
	if err := v.run(&p, fd); err != nil {
		return fmt.Errorf("keep descriptor: %w", err)
	}
	return nil
}

// drop closes slots and makes them free.
func (v *fdStore) drop(list ...int) error {
	var p program
	for _, slot := range list {
		if slot != 0 {
			p.do("close descriptor", unix.SYS_CLOSE, slot).Flags = initproc.IgnoreError // a reserved slot may be empty
		}
	}
	var err error
	if len(p.ops) > 0 && v.open() {
		err = v.run(&p)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, slot := range list {
		delete(v.used, slot)
	}
	if err != nil {
		return fmt.Errorf("drop descriptors: %w", err)
	}
	return nil
}

func (v *fdStore) open() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.child != nil
}

// take returns a duplicate of the descriptor in slot.
func (v *fdStore) take(slot int) (int, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.child == nil || slot == 0 {
		return -1, errors.New("descriptor is not stored")
	}
	fd, err := unix.PidfdGetfd(v.child.pidfd, slot, 0)
	if err != nil {
		return -1, fmt.Errorf("take kept descriptor: %w", err)
	}
	return fd, nil
}

// takeFile is like take but returns a non-blocking file, or nil on failure.
func (v *fdStore) takeFile(slot int, name string) *os.File {
	fd, err := v.take(slot)
	if err != nil {
		return nil
	}
	if err := unix.SetNonblock(fd, true); err != nil {
		unix.Close(fd)
		return nil
	}
	return os.NewFile(uintptr(fd), name)
}

// run runs p in the fd store's process, starting that on first use.
func (v *fdStore) run(p *program, files ...int) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.child == nil {
		if err := v.startLocked(); err != nil {
			return err
		}
	}
	p.do("answer", initproc.OpReply)
	_, err := p.call(v.child.ctl, files...)
	if err != nil {
		v.child.reap() // the next call starts a new one
		v.child = nil
	}
	return err
}

func (v *fdStore) startLocked() error {
	if err := os.RemoveAll(v.file("sock")); err != nil {
		return err
	}
	c, err := v.runtime.zygote.spawn(0, v.file("sock"))
	if err != nil {
		return fmt.Errorf("start descriptor store: %w", err)
	}
	var p program
	p.do("make session", unix.SYS_SETSID)
	p.do("answer", initproc.OpReply)
	if _, err = p.call(c.ctl); err == nil {
		err = v.register(c.pid)
	}
	if err != nil {
		c.reap()
		return fmt.Errorf("start descriptor store: %w", err)
	}
	v.child = c
	return nil
}

// fdStoreCgroup is the fd store's cgroup under Config.CgroupParent. It lets a later runtime find
// and kill an unreachable fd store.
const fdStoreCgroup = "fdstore"

func (v *fdStore) register(pid int) error {
	g, err := cgroup.New(v.runtime.cfg.CgroupParent, fdStoreCgroup)
	if err != nil {
		return err
	}
	if err := g.Attach(pid); err != nil {
		return err
	}
	return v.runtime.recordChild(v.file("json"), childRecord{PID: pid})
}

// adopt takes over the previous runtime's fd store, if any. It kills one that cannot be adopted.
func (v *fdStore) adopt() (err error) {
	v.used = map[int]bool{}
	if v.child, _, err = v.runtime.adoptChild(v.file("json"), v.file("sock")); err == nil {
		return nil
	}
	if !errors.Is(err, os.ErrNotExist) {
		v.runtime.cfg.Log.Info("discard descriptor store", "reason", err)
	}
	return v.sweep()
}

// sweep kills all processes in the fd store's cgroup.
func (v *fdStore) sweep() error {
	g, err := cgroup.New(v.runtime.cfg.CgroupParent, fdStoreCgroup)
	if err != nil || !g.Exists() {
		return err
	}
	return errors.Join(g.KillAll(), g.Remove())
}

// use reserves the slots of an adopted container.
func (v *fdStore) use(s slots) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, slot := range s.list() {
		if slot != 0 {
			v.used[slot] = true
		}
	}
}

// close leaves the fd store running for the next runtime, or stops it if it is empty.
func (v *fdStore) close() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.child == nil {
		return
	}
	if len(v.used) > 0 {
		v.child.close()
	} else {
		v.child.reap()
		if err := errors.Join(os.Remove(v.file("sock")), os.Remove(v.file("json")), v.sweep()); err != nil {
			v.runtime.cfg.Log.Warn("remove descriptor store", "err", err) // the next runtime copes with leftovers
		}
	}
	v.child = nil
}
