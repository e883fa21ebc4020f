//go:build linux

package native

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/opencontainers/cgroups"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/cgroup"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// adopt takes over the previous runtime's sandboxes and containers, and removes orphaned resources.
func (r *Runtime) adopt() error {
	if err := r.fdStore.adopt(); err != nil {
		return fmt.Errorf("adopt descriptor store: %w", err)
	}
	if err := r.adoptBoxes(); err != nil {
		return fmt.Errorf("adopt sandboxes: %w", err)
	}
	if err := r.adoptContainers(); err != nil {
		return fmt.Errorf("adopt containers: %w", err)
	}
	r.sweepPipes()
	return r.sweepCgroups()
}

func (r *Runtime) adoptBoxes() error {
	files, err := filepath.Glob(filepath.Join(r.cfg.RunDir, boxesDir, "*.json"))
	if err != nil {
		return err
	}
	for _, file := range files {
		id := strings.TrimSuffix(filepath.Base(file), ".json")
		b, err := r.openBox(id)
		if err != nil {
			r.cfg.Log.Info("drop sandbox", "file", file, "reason", err)
			r.forgetBox(id)
			continue // sweepCgroups kills its process, if any
		}
		r.boxes[b.sandbox.ID] = b
	}
	return nil
}

func (r *Runtime) adoptContainers() error {
	entries, err := os.ReadDir(r.cfg.Dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if !e.IsDir() || r.boxes[e.Name()] != nil {
			continue
		}
		rec, err := readRecord(filepath.Join(r.boxDir(e.Name()), recordFile))
		if err != nil { // a crash during start or removal
			r.cfg.Log.Info("remove directory without a valid container record", "dir", e.Name(), "reason", err)
			r.removeAll(r.boxDir(e.Name()))
			continue
		}
		if rec.Boot != r.cfg.BootID && rec.Status.Phase != container.Exited { // lost in a reboot, so there is no exit to report
			r.cfg.Log.Info("remove container lost in a reboot", "container", rec.Status.ID)
			r.removeAll(r.boxDir(e.Name()))
			continue
		}
		if err := r.adoptContainer(rec); err != nil {
			return fmt.Errorf("adopt container %s: %w", rec.Status.ID, err)
		}
	}
	return nil
}

func (r *Runtime) adoptContainer(rec *record) error {
	c := &ctr{id: rec.Status.ID, state: rec.Status, record: *rec, done: make(chan struct{}), freed: make(chan struct{})}
	r.containers[c.id] = c
	if rec.Status.Phase == container.Exited {
		close(c.done)
		close(c.freed)
		r.removeLayer(c)
		return nil
	}
	var err error
	if c.cgroup, err = cgroup.New(r.cfg.CgroupParent, rec.Status.Sandbox.ID); err != nil {
		return err
	}
	fd, err := r.findProcess(rec)
	if err != nil {
		r.cfg.Log.Warn("container exited while unsupervised", "container", c.id, "reason", err)
		return r.markLost(c)
	}
	if c.cgroup.Frozen() {
		c.state.Phase = container.Paused
	}
	r.ids.share(rec.Status.Sandbox.UIDs)
	r.fdStore.use(rec.Slots)
	r.cfg.Children.Add(rec.Status.PID)
	if c.proc, err = pidfd.Of(fd); err != nil {
		return err
	}
	c.io = r.reopenStreams(rec)
	r.background.Go(func() { r.await(c) })
	return nil
}

// findProcess returns a pidfd for the container's main process, which may have exited already. The
// pidfd yields the exit status.
func (r *Runtime) findProcess(rec *record) (int, error) {
	if fd, err := r.fdStore.take(rec.Slots.Process); err == nil {
		return fd, nil
	}
	return openProcess(rec.Status.PID, rec.StartTime)
}

// markLost records the exit of a container whose exit status cannot be recovered.
func (r *Runtime) markLost(c *ctr) error {
	if err := c.cgroup.KillAll(); err != nil {
		return err
	}
	r.recordExit(c, pidfd.UnknownExit, c.cgroup.Exists() && c.cgroup.OOMKills() > 0)
	close(c.freed)
	r.removeLayer(c)
	return nil
}

func (r *Runtime) removeLayer(c *ctr) {
	for _, name := range []string{"upper", "work"} {
		r.removeAll(filepath.Join(r.boxDir(c.state.Sandbox.ID), name))
	}
}

// removeAll removes path and only logs errors: a leftover file wastes space but breaks nothing.
func (r *Runtime) removeAll(path string) {
	if err := os.RemoveAll(path); err != nil {
		r.cfg.Log.Warn("remove container leftovers", "err", err)
	}
}

// reopenStreams reopens the runtime's ends of a running container's streams.
func (r *Runtime) reopenStreams(rec *record) (s *stdio.Streams) {
	var err error
	log := stdio.NewLog(rec.Log, r.cfg.Now)
	if rec.Process.Terminal {
		s, err = stdio.OpenTerminal(r.fdStore.takeFile(rec.Slots.Terminal, "terminal"), log)
	} else {
		s, err = stdio.ReopenFIFOs(r.pipeDir(rec.Status.Sandbox.ID), r.fdStore.takeFile(rec.Slots.Stdin, "stdin"), log)
	}
	if err != nil {
		r.cfg.Log.Warn("output of adopted container is lost", "container", rec.Status.ID, "err", err)
	}
	s.Start(nil, nil)
	return s
}

// sweepPipes removes the pipes of containers that no longer exist.
func (r *Runtime) sweepPipes() {
	dir := filepath.Join(r.cfg.RunDir, pipesDir)
	entries, err := os.ReadDir(dir)
	used := r.sandboxesInUse()
	for _, e := range entries {
		if !used[e.Name()] {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	if err != nil {
		r.cfg.Log.Warn("sweep pipes", "err", err)
	}
}

// sandboxesInUse returns the IDs of sandboxes that are prewarmed or hold a running container.
func (r *Runtime) sandboxesInUse() map[string]bool {
	used := map[string]bool{}
	for id := range r.boxes {
		used[id] = true
	}
	for _, c := range r.containers {
		if !c.exited() {
			used[c.state.Sandbox.ID] = true
		}
	}
	return used
}

// sweepCgroups kills and removes the runtime's cgroups that belong to no sandbox or running
// container.
func (r *Runtime) sweepCgroups() error {
	used := r.sandboxesInUse()
	for name := range r.sandboxCgroups() {
		if used[name] {
			continue
		}
		c, err := cgroup.New(r.cfg.CgroupParent, name)
		if err != nil {
			return err
		}
		if err := errors.Join(c.KillAll(), c.Remove()); err != nil {
			r.cfg.Log.Warn("sweep cgroup", "cgroup", name, "err", err)
		}
	}
	return nil
}

// sandboxCgroups returns the names of sandbox cgroups found in any hierarchy.
func (r *Runtime) sandboxCgroups() map[string]bool {
	roots := []string{cgroup.Root}
	if !cgroups.IsCgroup2UnifiedMode() {
		roots = nil
		for _, c := range v1Controllers() {
			roots = append(roots, path.Join(cgroup.Root, c))
		}
	}
	names := map[string]bool{}
	for _, root := range roots {
		entries, err := os.ReadDir(path.Join(root, r.cfg.CgroupParent))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			r.cfg.Log.Warn("list cgroups", "err", err)
		}
		for _, e := range entries {
			if e.IsDir() && strings.HasPrefix(e.Name(), boxPrefix) {
				names[e.Name()] = true
			}
		}
	}
	return names
}

// lock makes sure that no other runtime uses the same directory.
func (r *Runtime) lock() error {
	fd, err := unix.Open(filepath.Join(r.cfg.Dir, "lock"), unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return fmt.Errorf("open lock: %w", err)
	}
	if err := unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		unix.Close(fd)
		return errLocked
	}
	r.lockFD = fd
	return nil
}
