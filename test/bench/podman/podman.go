// Package podman runs Podman on a netlab node, apart from the host's containers.
package podman

import (
	"path/filepath"

	"github.com/holdfast/holdfast/test/netlab"
)

// Setup prepares node and returns Podman's command line up to the verb. Add "--ulimit host" to
// "run", because Podman cannot raise limits without CAP_SYS_RESOURCE.
func Setup(node *netlab.Node) []string {
	for _, dir := range []string{"/dev/shm", "/run", "/var/lib"} { // machine-wide locks, namespaces and address leases
		node.Output("mount", "-t", "tmpfs", "tmpfs", dir)
	}
	return []string{
		"podman", "--root", filepath.Join(node.Dir, "podman"), "--runroot", node.RunDir(),
		"--cgroup-manager", "cgroupfs", "--events-backend", "none",
		"--runtime", "runc", // crun refuses a machine with both versions of cgroups
	}
}
