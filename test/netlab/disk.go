package netlab

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// BoundDisk has the node, which has not started an agent yet, keep its data on a disk of a size of its own, such as "256m".
// It survives power cuts. The node boots anew.
func (n *Node) BoundDisk(size string) {
	n.T.Helper()
	n.PowerOff()
	if err := os.MkdirAll(n.DataDir(), 0o700); err != nil {
		n.T.Fatal(err)
	}
	if err := unix.Mount("tmpfs", n.DataDir(), "tmpfs", 0, "size="+size); err != nil {
		n.T.Fatalf("mount a disk of %s for %s: %v", size, n.Name, err)
	}
	n.T.Cleanup(func() {
		n.PowerOff()
		if err := unix.Unmount(n.DataDir(), 0); err != nil {
			n.T.Errorf("unmount the disk of %s: %v", n.Name, err)
		}
	})
	n.Boot()
}

// PlainMemory has the node, which has not started an agent yet, keep its run directory in memory that maps no ids, as /run is
// before Linux 6.3. The node boots anew.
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

func (n *Node) filler() string { return filepath.Join(n.DataDir(), "filler") }

// FillDisk leaves no byte of a BoundDisk free.
func (n *Node) FillDisk() {
	n.T.Helper()
	var disk unix.Statfs_t
	if err := unix.Statfs(n.DataDir(), &disk); err != nil || disk.Type != unix.TMPFS_MAGIC {
		n.T.Fatalf("fill the disk of %s: it has no BoundDisk (%v)", n.Name, err)
	}
	n.Output("sh", "-c", "head -c 1T /dev/zero >"+n.filler()+" 2>/dev/null; true")
}

// FreeDisk gives the space back. An agent that has ended for want of it starts again, as systemd would have it.
func (n *Node) FreeDisk() {
	n.T.Helper()
	if err := os.Remove(n.filler()); err != nil {
		n.T.Fatalf("free the disk of %s: %v", n.Name, err)
	}
	select {
	case <-n.ended:
		n.StartAgain()
	default:
	}
}

// Own makes n the only node of its segments that sees this machine's dir. Every other node gets an empty directory of its own at
// that path, which survives power cuts.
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
