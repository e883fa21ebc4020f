package netlab

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Kill sends SIGKILL to a container process, given its PID on the node. It returns the time of the
// kill.
func (n *Node) Kill(pid int) time.Time {
	n.T.Helper()
	on := n.hostPID(pid)
	at := time.Now()
	if err := unix.Kill(on, unix.SIGKILL); err != nil {
		n.T.Fatalf("kill process %d of %s: %v", pid, n.Name, err)
	}
	return at
}

// hostPID returns the pid on the host of a container's process by its pid on the node.
func (n *Node) hostPID(pid int) int {
	n.T.Helper()
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		text, err := os.ReadFile(dir + "/status")
		if err != nil {
			continue // ended
		}
		_, rest, _ := strings.Cut(string(text), "\nNSpid:")
		line, _, _ := strings.Cut(rest, "\n")
		pids := strings.Fields(line)
		if len(pids) > 1 && pids[1] == strconv.Itoa(pid) && n.owns(dir) {
			host, _ := strconv.Atoi(filepath.Base(dir))
			return host
		}
	}
	n.T.Fatalf("no process %d on %s", pid, n.Name)
	return 0
}

// Process returns the pid, on the host, of the node's process `holdfast <command>`; 0 when there is none.
func (n *Node) Process(command string) int {
	lines, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, path := range lines {
		text, err := os.ReadFile(path)
		if err != nil {
			continue // ended
		}
		args := strings.Split(string(text), "\x00")
		if len(args) > 2 && args[1] == command && strings.Contains(string(text), n.Dir) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(path)))
			return pid
		}
	}
	return 0
}

// containers returns the sorted host PIDs of the init processes of the node's containers.
func (n *Node) containers() []int {
	var pids []int
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		text, err := os.ReadFile(dir + "/status")
		if err != nil || !n.owns(dir) {
			continue
		}
		_, rest, _ := strings.Cut(string(text), "\nNSpid:")
		line, _, _ := strings.Cut(rest, "\n")
		if all := strings.Fields(line); len(all) > 2 && all[len(all)-1] == "1" {
			pid, _ := strconv.Atoi(all[0])
			pids = append(pids, pid)
		}
	}
	slices.Sort(pids)
	return pids
}

// owns reports whether the process at dir, in the host's /proc, runs in one of the node's
// containers.
func (n *Node) owns(dir string) bool {
	text, err := os.ReadFile(dir + "/cgroup")
	return err == nil && strings.Contains(string(text), n.cgroup()+"/")
}
