//go:build linux

package native

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/opencontainers/cgroups"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/children"
	"github.com/holdfast/holdfast/internal/container/kernel"
	"github.com/holdfast/holdfast/internal/container/watch"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Runtime runs containers. It implements container.Runtime. Make one with New.
type Runtime struct {
	cfg        Config
	zygote     zygote
	ids        *idRanges
	nsThreads  nsThreads
	fdStore    fdStore
	images     images
	bounding   uint64 // capabilities of this process
	lastCap    int
	userNS     userNSProbe
	lockFD     int
	background sync.WaitGroup
	storing    sync.WaitGroup // started containers whose pidfd is not yet in the fd store

	mu         sync.Mutex
	boxes      map[string]*box
	containers map[string]*ctr
	claimed    map[string]bool // IDs of containers that are starting
	execs      map[*children.Process]bool
	hub        watch.Hub
}

var _ container.Runtime = (*Runtime)(nil)

var errLocked = holdfast.Errorf(holdfast.ErrConflict, "another runtime uses the same directory")

const (
	newRootDir = "root"   // in RunDir: temporary mount point for new roots
	imagesDir  = "images" // in RunDir: mounts of image files
	pipesDir   = "pipes"  // in RunDir: standard streams
	boxesDir   = "boxes"  // in RunDir: records and control sockets of sandboxes
)

// New creates a Runtime and adopts the containers that a previous one left in Config.Dir.
// Containers that were running in an earlier boot are dropped. Only one Runtime at a time may use a
// Dir, RunDir and CgroupParent; a second one gets ErrConflict.
func New(cfg Config) (*Runtime, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if kernelVersion() < kernelNeeded {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "container runtime: needs Linux 5.12 or newer")
	}
	if os.Geteuid() != 0 {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "container runtime: must be root")
	}
	r := &Runtime{
		cfg: cfg, ids: newIDRanges(cfg.IDBase, cfg.IDSize, cfg.IDRanges),
		boxes: map[string]*box{}, containers: map[string]*ctr{}, claimed: map[string]bool{}, execs: map[*children.Process]bool{},
		images: images{dir: filepath.Join(cfg.RunDir, imagesDir), byID: map[imageID]*imageMount{}},
	}
	if err := r.open(); err != nil {
		r.close()
		return nil, fmt.Errorf("open container runtime: %w", err)
	}
	return r, nil
}

func (r *Runtime) open() (err error) {
	r.zygote.children, r.zygote.sock, r.lockFD, r.fdStore.runtime = r.cfg.Children, -1, -1, r
	if r.cfg.BootID == "" {
		if r.cfg.BootID, err = kernel.BootID(); err != nil {
			return err
		}
	}
	if err := r.makeDirs(); err != nil {
		return err
	}
	inherited() // raise rlimits before the zygote inherits them
	r.bounding = kernel.BoundingSet()
	if r.lastCap, err = lastCap(); err != nil {
		return err
	}
	if r.zygote.self, err = newSelfImage(filepath.Join(r.cfg.RunDir, newRootDir)); err != nil {
		return err
	}
	return r.adopt()
}

// makeDirs creates the runtime's directories. Image mounts go under a fresh private tmpfs, which
// discards those of a crashed runtime.
func (r *Runtime) makeDirs() error {
	if err := os.MkdirAll(r.cfg.Dir, 0o711); err != nil {
		return err
	}
	if err := markTopDir(r.cfg.Dir); err != nil {
		return err
	}
	if err := os.MkdirAll(r.cfg.RunDir, 0o711); err != nil {
		return err
	}
	if err := r.lock(); err != nil {
		return err
	}
	for unix.Unmount(r.images.dir, unix.MNT_DETACH) == nil { // each crashed runtime left one
	}
	for _, name := range []string{newRootDir, imagesDir, pipesDir, boxesDir} {
		if err := os.MkdirAll(filepath.Join(r.cfg.RunDir, name), 0o700); err != nil {
			return err
		}
	}
	if err := unix.Mount("images", r.images.dir, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=700,size=1m"); err != nil {
		return fmt.Errorf("mount %s: %w", r.images.dir, err)
	}
	if err := unix.Mount("", r.images.dir, "", unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make %s private: %w", r.images.dir, err)
	}
	return nil
}

// Close shuts down the runtime and kills Exec processes. Containers and sandboxes keep running, and
// the next New adopts them.
func (r *Runtime) Close() error {
	r.mu.Lock()
	boxes, containers, execs := r.boxes, slices.Collect(maps.Values(r.containers)), slices.Collect(maps.Keys(r.execs))
	r.boxes = map[string]*box{}
	r.mu.Unlock()
	r.storing.Wait()
	for _, c := range containers {
		c.detach()
	}
	for _, b := range boxes {
		b.close()
	}
	for _, p := range execs {
		p.Close()
	}
	r.background.Wait()
	r.close()
	return nil
}

func (r *Runtime) close() {
	r.fdStore.close()
	if r.zygote.self != nil {
		r.zygote.close()
	}
	r.nsThreads.close()
	if r.lockFD < 0 {
		return
	}
	unix.Close(r.lockFD)
	_ = unix.Unmount(r.images.dir, unix.MNT_DETACH) // running containers keep their references
}

// find returns the container with the ID.
func (r *Runtime) find(id string) (*ctr, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.containers[id]; c != nil {
		return c, nil
	}
	return nil, holdfast.Errorf(holdfast.ErrNotFound, "no container %q", id)
}

// Status returns the status of a sandbox or container, or the zero Status if there is none.
func (r *Runtime) Status(id string) container.Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	if b := r.boxes[id]; b != nil {
		return b.status()
	}
	if c := r.containers[id]; c != nil {
		return c.status()
	}
	return container.Status{}
}

// running returns the container if it has not exited.
func (r *Runtime) running(id string) (*ctr, error) {
	c, err := r.find(id)
	if err != nil {
		return nil, err
	}
	if c.exited() {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "container %s has exited", id)
	}
	return c, nil
}

// processOf returns the main PID of a container or sandbox, and the start of its host ID range.
func (r *Runtime) processOf(id string) (pid int, ids uint32, err error) {
	r.mu.Lock()
	b := r.boxes[id]
	r.mu.Unlock()
	if b != nil {
		return b.child.pid, b.sandbox.UIDs, nil
	}
	c, err := r.running(id)
	if err != nil {
		return 0, 0, err
	}
	s := c.status()
	return s.PID, s.Sandbox.UIDs, nil
}

// List returns all sandboxes and containers, ordered by ID. It implements container.Runtime.
func (r *Runtime) List(ctx context.Context) ([]container.Status, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.listLocked(), ctx.Err()
}

func (r *Runtime) listLocked() []container.Status {
	var list []container.Status
	for _, b := range r.boxes {
		list = append(list, b.status())
	}
	for _, c := range r.containers {
		if s := c.status(); s.Phase != "" {
			list = append(list, s)
		}
	}
	slices.SortFunc(list, func(a, b container.Status) int { return strings.Compare(a.ID, b.ID) })
	return list
}

// Watch implements container.Runtime.
func (r *Runtime) Watch(ctx context.Context) (<-chan container.Status, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.hub.Subscribe(ctx, r.listLocked()), nil
}

// Signal implements container.Runtime.
func (r *Runtime) Signal(_ context.Context, id string, sig syscall.Signal) error {
	c, err := r.running(id)
	if err != nil {
		return err
	}
	if err := children.Signal(c.proc, sig); err != nil {
		return fmt.Errorf("signal container %s: %w", id, err)
	}
	return nil
}

// Kill implements container.Runtime. Killing an exited container is not an error.
func (r *Runtime) Kill(_ context.Context, id string) error {
	c, err := r.find(id)
	if err != nil || c.exited() {
		return err
	}
	if err := c.kill(); err != nil {
		return fmt.Errorf("kill container %s: %w", id, err)
	}
	return nil
}

// Remove implements container.Runtime.
func (r *Runtime) Remove(ctx context.Context, id string) error {
	r.mu.Lock()
	b := r.boxes[id]
	c := r.containers[id]
	delete(r.boxes, id)
	r.mu.Unlock()
	if b != nil {
		r.discard(b)
	}
	if c == nil {
		return nil
	}
	if err := r.remove(ctx, c); err != nil {
		return fmt.Errorf("remove container %s: %w", id, err)
	}
	return nil
}

func (r *Runtime) remove(ctx context.Context, c *ctr) error {
	if !c.exited() {
		if err := c.kill(); err != nil {
			return err
		}
	}
	select {
	case <-c.freed:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	r.mu.Lock()
	if r.containers[c.id] != c {
		r.mu.Unlock()
		return nil
	}
	r.mu.Unlock()
	// Remove the record first. A crash then leaves an orphaned directory, which New sweeps.
	if err := errors.Join(c.record.remove(r.recordPath(c)), os.RemoveAll(r.boxDir(c.state.Sandbox.ID))); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.containers, c.id)
	return nil
}

// Stats implements container.Runtime.
func (r *Runtime) Stats(_ context.Context, id string) (container.Stats, error) {
	c, err := r.running(id)
	if err != nil {
		return container.Stats{}, err
	}
	return c.cgroup.Stats(r.cfg.Now())
}

// Pause implements container.Runtime.
func (r *Runtime) Pause(_ context.Context, id string) error {
	return r.freeze(id, cgroups.Frozen, container.Paused)
}

// Resume implements container.Runtime.
func (r *Runtime) Resume(_ context.Context, id string) error {
	return r.freeze(id, cgroups.Thawed, container.Running)
}

func (r *Runtime) freeze(id string, state cgroups.FreezerState, phase container.Phase) error {
	c, err := r.running(id)
	if err != nil {
		return err
	}
	if err := c.cgroup.Freeze(state); err != nil {
		return fmt.Errorf("container %s: %w", id, err)
	}
	r.change(c, func(s *container.Status) {
		if s.Phase != container.Exited {
			s.Phase = phase
		}
	})
	return nil
}
