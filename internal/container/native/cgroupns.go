//go:build linux

package native

import (
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/opencontainers/cgroups"

	"github.com/holdfast/holdfast/internal/container/cgroup"
)

// v1Controllers lists the cgroup v1 hierarchies of this machine by the names of their directories below /sys/fs/cgroup
// ("cpu,cpuacct"). Empty with cgroup v2 alone.
var v1Controllers = sync.OnceValue(func() []string {
	if cgroups.IsCgroup2UnifiedMode() {
		return nil
	}
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return nil
	}
	var names []string
	for line := range strings.Lines(string(mounts)) {
		before, after, _ := strings.Cut(line, " - ")
		fields := strings.Fields(before)
		if !strings.HasPrefix(after, "cgroup ") || len(fields) < 5 {
			continue
		}
		if name, ok := strings.CutPrefix(fields[4], cgroup.Root+"/"); ok && !strings.Contains(name, "/") && name != "systemd" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
})

// cgroupMounts lists the file systems that make up /sys/fs/cgroup in a container.
func cgroupMounts() []namespaceFS {
	names := v1Controllers()
	if len(names) == 0 {
		return []namespaceFS{{"cgroup2", "cgroup2", ""}}
	}
	const most = 20 // each needs one of the child's few registers
	var list []namespaceFS
	for _, name := range names[:min(len(names), most)] {
		list = append(list, namespaceFS{"cgroup/" + name, "cgroup", name})
	}
	return list
}

// EnterCgroup moves a process into the cgroup called name below parent.
func EnterCgroup(parent, name string, pid int) error {
	c, err := cgroup.New(parent, name)
	if err != nil {
		return err
	}
	return c.Attach(pid)
}

// RemoveCgroup removes the Config.CgroupParent of a runtime that is closed and has no containers.
func RemoveCgroup(parent string) error {
	c, err := cgroup.New(parent, "")
	if err != nil {
		return err
	}
	return c.Remove()
}
