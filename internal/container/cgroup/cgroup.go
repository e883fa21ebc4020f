//go:build linux

// Package cgroup manages a container's cgroup on cgroup v1, hybrid and v2 hosts.
//
// May import only package container and libraries.
package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/cgroups"
	"github.com/opencontainers/cgroups/fs"
	"github.com/opencontainers/cgroups/fs2"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
)

// Group is a container's cgroup across all hierarchies.
type Group struct {
	manager  cgroups.Manager
	freezing sync.Mutex // the manager keeps the requested state in a field
}

// Root is where the hierarchies are mounted.
const Root = "/sys/fs/cgroup"

// New returns a handle for the cgroup name under parent. Attach creates the cgroup.
func New(parent, name string) (*Group, error) {
	config := &cgroups.Cgroup{Path: path.Join(parent, name), Resources: &cgroups.Resources{}}
	var manager cgroups.Manager
	var err error
	if cgroups.IsCgroup2UnifiedMode() {
		manager, err = fs2.NewManager(config, path.Join(Root, config.Path))
	} else {
		manager, err = fs.NewManager(config, nil)
	}
	if err != nil {
		return nil, fmt.Errorf("open cgroup %s: %w", config.Path, err)
	}
	return &Group{manager: manager}, nil
}

// Attach creates the cgroup if necessary and moves pid into it. The first call after an idle
// period takes 8 to 15 ms in the kernel.
func (c *Group) Attach(pid int) error {
	if err := c.manager.Apply(pid); err != nil {
		return fmt.Errorf("attach process to cgroup: %w", err)
	}
	return nil
}

// AddPID moves pid into the existing cgroup.
func (c *Group) AddPID(pid int) error { return c.manager.AddPid("", pid) }

// Set applies limits.
func (c *Group) Set(r *cgroups.Resources) error {
	if err := c.manager.Set(r); err != nil {
		return fmt.Errorf("set limits: %w", err)
	}
	return nil
}

// Exists reports whether the cgroup exists.
func (c *Group) Exists() bool { return c.manager.Exists() }

// KillAll sends SIGKILL to every process in the cgroup until it is empty, for up to 32 rounds.
func (c *Group) KillAll() error {
	for range 32 { // freezing first stops a fork bomb
		pids, err := c.manager.GetAllPids()
		if errors.Is(err, unix.ENOENT) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("list processes: %w", err)
		}
		if len(pids) == 0 {
			return nil
		}
		if len(pids) > 1 {
			_ = c.Freeze(cgroups.Frozen) // best effort; the loop is bounded
		}
		for _, pid := range pids {
			_ = unix.Kill(pid, unix.SIGKILL)
		}
		if err := c.Freeze(cgroups.Thawed); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("thaw killed processes: %w", err)
		}
	}
	return nil
}

// Remove deletes the cgroup. The library retries for a while, since the last process may still be
// exiting.
func (c *Group) Remove() error { return c.manager.Destroy() }

// Freeze freezes or thaws all processes.
func (c *Group) Freeze(state cgroups.FreezerState) error {
	c.freezing.Lock()
	defer c.freezing.Unlock()
	if err := c.manager.Freeze(state); err != nil {
		return fmt.Errorf("freeze to state %s: %w", state, err)
	}
	return nil
}

// Frozen reports whether the cgroup is frozen.
func (c *Group) Frozen() bool {
	state, err := c.manager.GetFreezerState()
	return err == nil && state == cgroups.Frozen
}

// OOMKills returns the number of processes killed by the OOM killer.
func (c *Group) OOMKills() uint64 {
	n, err := c.manager.OOMKillCount()
	if err != nil {
		return 0
	}
	return n
}

// Stats returns the resource usage, with now as its time.
func (c *Group) Stats(now time.Time) (container.Stats, error) {
	s, err := c.manager.Stats(&cgroups.StatsOptions{Controllers: cgroups.CPU | cgroups.Memory | cgroups.Pids | cgroups.IO})
	if err != nil {
		return container.Stats{}, fmt.Errorf("read resource usage: %w", err)
	}
	out := container.Stats{
		Time:       now,
		CPU:        time.Duration(s.CpuStats.CpuUsage.TotalUsage),
		Memory:     workingSet(s.MemoryStats),
		MemoryPeak: int64(s.MemoryStats.Usage.MaxUsage),
		PIDs:       int64(s.PidsStats.Current),
		OOMKills:   int64(c.OOMKills()),
		Throttled:  time.Duration(s.CpuStats.ThrottlingData.ThrottledTime),
	}
	const noLimit = 1 << 62 // cgroup v1 reports no limit as a huge number
	if limit := s.MemoryStats.Usage.Limit; limit < noLimit {
		out.MemoryLimit = int64(limit)
	}
	for _, e := range s.BlkioStats.IoServiceBytesRecursive {
		switch e.Op {
		case "Read", "rbytes":
			out.ReadBytes += int64(e.Value)
		case "Write", "wbytes":
			out.WriteBytes += int64(e.Value)
		}
	}
	return out, nil
}

// workingSet returns memory usage minus the inactive file cache, which the kernel reclaims first.
func workingSet(m cgroups.MemoryStats) int64 {
	used := m.Usage.Usage
	inactive, ok := m.Stats["total_inactive_file"]
	if !ok {
		inactive = m.Stats["inactive_file"]
	}
	return int64(used - min(inactive, used))
}

// RemoveAll removes the cgroup parent and its descendants in every hierarchy. Cgroups that
// still hold processes stay.
func RemoveAll(parent string) error {
	roots, err := filepath.Glob(Root + "/*" + parent)
	if err != nil {
		return fmt.Errorf("find cgroups: %w", err)
	}
	var errs []error
	for _, root := range append(roots, Root+parent) {
		var dirs []string
		_ = filepath.WalkDir(root, func(path string, e os.DirEntry, err error) error {
			if err == nil && e.IsDir() {
				dirs = append(dirs, path)
			}
			return nil
		})
		for _, dir := range slices.Backward(dirs) {
			if err := unix.Rmdir(dir); err != nil && !errors.Is(err, unix.ENOENT) {
				errs = append(errs, fmt.Errorf("remove %s: %w", dir, err))
			}
		}
	}
	return errors.Join(errs...)
}
