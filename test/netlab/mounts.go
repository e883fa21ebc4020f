package netlab

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// PlainMemory puts the node's run directory on a memory file system without ID-mapped mounts, like
// /run before Linux 6.3, and reboots the node. Call it before starting the agent.
func (n *Node) PlainMemory() {
	n.T.Helper()
	n.PowerOff()
	if err := os.MkdirAll(n.run, 0o700); err != nil {
		n.T.Fatal(err)
	}
	if err := unix.Mount("ramfs", n.run, "ramfs", 0, ""); err != nil {
		n.T.Fatalf("mount the memory of %s: %v", n.Name, err)
	}
	n.T.Cleanup(func() {
		n.PowerOff()
		if err := unix.Unmount(n.run, 0); err != nil {
			n.T.Errorf("unmount the memory of %s: %v", n.Name, err)
		}
	})
	n.Boot()
}

// Own makes n the only node on its segments that sees the host's dir. Every other node gets its own
// empty directory at that path, which survives power cuts.
func (n *Node) Own(dir string) {
	n.T.Helper()
	for _, l := range n.links {
		for _, other := range l.segment.Nodes {
			if other.Dir == n.Dir || slices.Contains(other.private, dir) {
				continue
			}
			other.private = append(other.private, dir)
			if other.init != nil {
				other.mountPrivate(dir)
			}
		}
	}
}

// mountPrivate covers dir with the node's own version. The node's files and the product's binary stay visible below it.
func (n *Node) mountPrivate(dir string) {
	n.T.Helper()
	own := filepath.Join(n.Dir, "private")
	n.must("mkdir", "-p", own+dir)
	for _, keep := range []string{n.Dir, filepath.Dir(Binary(n.T))} {
		if strings.HasPrefix(keep+"/", dir+"/") {
			n.must("mount", "--mkdir", "--rbind", keep, own+keep)
		}
	}
	n.must("mount", "--rbind", own+dir, dir)
}
