//go:build linux

// Package oci implements container.Runtime by invoking an OCI runtime, runc or crun. It is the
// alternative to container/native and the oracle for that package's tests.
//
// All state is on disk. Containers are children of the nearest subreaper, not of the OCI runtime.
// They keep running when the process that holds the Runtime exits, and the next Runtime adopts
// them.
//
// User namespaces are not supported, because the OCI runtimes are too old for ID-mapped layers.
// Standard input and terminals do not survive a restart. With crun, a program that Exec starts in a
// terminal may see a zero size at first and get SIGWINCH shortly afterwards.
//
// May import only package holdfast, container and its sub-packages, sys/{durable,fdpass,pidfd} and
// libraries.
package oci

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/cgroup"
	"github.com/holdfast/holdfast/internal/container/children"
	"github.com/holdfast/holdfast/internal/container/kernel"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/internal/container/watch"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures a Runtime. Only Program is required. Other zero fields take the documented
// defaults.
type Config struct {
	// Program is runc or crun, a path or a name to look up.
	Program string
	// Dir holds all state and the writable layers. Its file system must support overlayfs upper
	// layers. Default: /var/lib/holdfast/oci/<program>.
	Dir string
	// CgroupParent is the parent of all container cgroups. Default: /holdfast.
	CgroupParent string
	// Init is a static init program that takes "--" and a command. Default: the first installed of
	// catatonit, tini and docker-init. Without one, Spec.Init gives ErrUnsupported.
	Init string
	// BootID identifies the current boot. Default: the kernel's boot_id.
	BootID string
	// Children tracks the processes that the runtime waits for, so that an orphan reaper in this
	// process skips them. Default: a private set with no reaper.
	Children *children.Set
	Log      *slog.Logger     // default slog.Default()
	Now      func() time.Time // default time.Now
}

// Validate fills in the defaults and checks the configuration.
func (c *Config) Validate() error {
	program, err := exec.LookPath(c.Program)
	if err != nil {
		return holdfast.Errorf(holdfast.ErrUnavailable, "OCI runtime %q is not installed: %w", c.Program, err)
	}
	c.Program = program
	c.Dir = cmp.Or(c.Dir, filepath.Join("/var/lib/holdfast/oci", filepath.Base(program)))
	c.CgroupParent = cmp.Or(c.CgroupParent, "/holdfast")
	for _, dir := range []string{c.Dir, c.CgroupParent} {
		if !filepath.IsAbs(dir) || filepath.Clean(dir) != dir || dir == "/" {
			return holdfast.Errorf(holdfast.ErrInvalid, "OCI runtime: %q is not a clean absolute path", dir)
		}
	}
	for _, name := range []string{"catatonit", "tini-static", "tini", "docker-init"} {
		if path, err := exec.LookPath(name); err == nil && c.Init == "" {
			c.Init = path
		}
	}
	if c.BootID == "" {
		if c.BootID, err = kernel.BootID(); err != nil {
			return err
		}
	}
	if c.Children == nil {
		c.Children = &children.Set{}
	}
	if c.Log == nil {
		c.Log = slog.Default()
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	return nil
}

// Runtime is a container.Runtime.
type Runtime struct {
	cfg         Config
	hideCgroup2 bool // hide the unified cgroup hierarchy from the OCI runtime

	mu     sync.Mutex
	boxes  map[string]*box
	closed bool
	hub    watch.Hub
	execs  sync.RWMutex   // read-locked while an Exec process is starting
	work   sync.WaitGroup // goroutines that wait for containers
}

// box is a sandbox, or a container.
type box struct {
	record
	cgroup     *cgroup.Group  // created by the OCI runtime; unused for a sandbox
	starting   bool           // hidden from callers until Start succeeds
	pidfd      *pidfd.Process // while running
	createdPID int
	io         *stdio.Streams // while running
	ended      chan struct{}  // closed when the status is Exited
	removing   sync.Mutex
}

var _ container.Runtime = (*Runtime)(nil)

// New opens the runtime, adopts running containers and removes half-created ones. It makes the
// process a child subreaper.
func New(cfg Config) (*Runtime, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if err := children.Adopt(); err != nil {
		return nil, err
	}
	r := &Runtime{cfg: cfg, boxes: map[string]*box{}, hideCgroup2: filepath.Base(cfg.Program) == "crun" && hybrid()}
	for _, dir := range []string{cfg.Dir, r.path("net"), r.path("box"), r.path("run")} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, fmt.Errorf("create state directory: %w", err)
		}
	}
	if err := r.load(); err != nil {
		return nil, err
	}
	return r, nil
}

// Close shuts down the Runtime, which must not be used afterwards. Containers keep running.
func (r *Runtime) Close() error {
	r.mu.Lock()
	r.closed = true
	for _, b := range r.boxes {
		b.detach()
	}
	r.mu.Unlock()
	r.work.Wait()
	return nil
}

// detach closes this process's handles to the container.
func (b *box) detach() {
	if b.pidfd != nil {
		b.pidfd.Close()
	}
	b.io.Close()
}

// path returns a path in the state directory.
func (r *Runtime) path(parts ...string) string {
	return filepath.Join(append([]string{r.cfg.Dir}, parts...)...)
}

func (b *box) path(r *Runtime, parts ...string) string {
	return r.path(append([]string{"box", b.Status.ID}, parts...)...)
}

// List implements container.Runtime.
func (r *Runtime) List(context.Context) ([]container.Status, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.listLocked(), nil
}

func (r *Runtime) listLocked() []container.Status {
	list := make([]container.Status, 0, len(r.boxes))
	for _, b := range r.boxes {
		if !b.starting {
			list = append(list, b.Status)
		}
	}
	slices.SortFunc(list, func(a, b container.Status) int { return cmp.Compare(a.ID, b.ID) })
	return list
}

// Watch implements container.Runtime.
func (r *Runtime) Watch(ctx context.Context) (<-chan container.Status, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.hub.Subscribe(ctx, r.listLocked()), nil
}

// get returns the container, whatever its phase.
func (r *Runtime) get(id string) (*box, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	b := r.boxes[id]
	if b == nil || b.starting || b.Status.Phase == container.Prewarmed {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "container %s does not exist", id)
	}
	return b, nil
}

// running returns the container if it has not exited.
func (r *Runtime) running(id string) (*box, error) {
	b, err := r.get(id)
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if b.Status.Phase == container.Exited {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "container %s has exited", id)
	}
	return b, nil
}

// change updates b's status, saves it and publishes it.
func (r *Runtime) change(b *box, change func(*container.Status)) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return holdfast.Errorf(holdfast.ErrUnavailable, "the runtime is closed")
	}
	before := b.Status
	change(&b.Status)
	if err := r.save(b); err != nil {
		b.Status = before
		return err
	}
	if !b.starting {
		r.hub.Publish(b.Status)
	}
	return nil
}

// hybrid reports whether the unified cgroup hierarchy is mounted alongside cgroup v1.
func hybrid() bool {
	var st unix.Statfs_t
	return unix.Statfs("/sys/fs/cgroup/unified", &st) == nil && st.Type == unix.CGROUP2_SUPER_MAGIC
}

// ignore returns nil if err matches one of but, and err otherwise.
func ignore(err error, but ...error) error {
	for _, b := range but {
		if errors.Is(err, b) {
			return nil
		}
	}
	return err
}
