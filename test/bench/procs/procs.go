// Package procs reads the memory and CPU time of the processes on a netlab node.
package procs

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/test/netlab"
)

// Process is what one process of the node uses.
type Process struct {
	Group               string        // "agent", "container: nginx", …
	RSS, PSS, Anonymous int64         // bytes
	CPU                 time.Duration // since its start
}

// SortedPIDs returns the keys of m, sorted by group.
func SortedPIDs(m map[int]Process) []int {
	return slices.SortedFunc(maps.Keys(m), func(a, b int) int {
		if m[a].Group != m[b].Group {
			return strings.Compare(m[a].Group, m[b].Group)
		}
		return a - b
	})
}

// Of reads all processes of Holdfast or Podman and of its containers on the node, by pid on the host. The names of their groups begin
// with prefix.
func Of(t netlab.TB, node *netlab.Node, prefix string) map[int]Process {
	t.Helper()
	found := map[int]Process{}
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		group := groupOf(node, dir)
		if group == "" {
			continue
		}
		p, err := read(dir)
		if err != nil {
			continue // ended
		}
		p.Group = prefix + group
		pid, _ := strconv.Atoi(filepath.Base(dir))
		found[pid] = p
	}
	return found
}

// groupOf returns a process's role on the node, or "" if it has none.
func groupOf(node *netlab.Node, dir string) string {
	line, err := os.ReadFile(dir + "/cmdline")
	if err != nil {
		return ""
	}
	args := strings.Split(string(line), "\x00")
	if strings.Contains(string(line), node.Dir) && len(args) > 1 && slices.Contains([]string{"agent", "gateway", "supervisor", "session-store", "storage"}, args[1]) {
		return args[1]
	}
	if strings.Contains(string(line), node.Dir) && filepath.Base(args[0]) == "conmon" {
		return "conmon"
	}
	cgroup, _ := os.ReadFile(dir + "/cgroup")
	_, within, found := strings.Cut(string(cgroup), node.CgroupParent()+"/")
	if !found {
		return ""
	}
	program, _, _ := strings.Cut(filepath.Base(args[0]), ":")
	switch {
	case program == initProgram && strings.HasPrefix(within, "supervisor\n"):
		return "supervisor's helpers"
	case program == initProgram:
		return "parked sandboxes"
	}
	return Container + program
}

// Container is the prefix of the groups of processes that run in containers.
const Container = "container: "

// initProgram is the name of a sandbox's init process until it executes the container's program.
const initProgram = "holdfast-init"

func read(dir string) (Process, error) {
	text, err := os.ReadFile(dir + "/smaps_rollup")
	if err != nil {
		return Process{}, err
	}
	p := Process{RSS: Field(text, "Rss"), PSS: Field(text, "Pss"), Anonymous: Field(text, "Anonymous")}
	stat, err := os.ReadFile(dir + "/stat")
	if err != nil {
		return Process{}, err
	}
	fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
	var user, system int64
	if _, err := fmt.Sscan(fields[11]+" "+fields[12], &user, &system); err != nil {
		return Process{}, err
	}
	const ticks = 100 // sysconf(_SC_CLK_TCK), the same on all of Linux
	p.CPU = time.Duration(user+system) * time.Second / ticks
	return p, nil
}

// Field returns a line of smaps_rollup or meminfo, other than the first, in bytes.
func Field(text []byte, name string) int64 {
	_, rest, _ := strings.Cut(string(text), "\n"+name+":")
	var kib int64
	fmt.Sscan(rest, &kib) //nolint:errcheck // 0 when it is not there
	return kib << 10
}
