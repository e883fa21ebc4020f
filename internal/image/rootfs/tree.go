// Package rootfs flattens the layers of an image into one in-memory file tree. It resolves
// whiteouts, opaque directories, hard links and symlinked parents as container engines do, and
// rejects anything that could escape the tree. Only metadata is kept in memory; file data is
// streamed to a Content.
//
// May import only package holdfast and libraries.
package rootfs

import (
	"io"
	"maps"
	"slices"

	"golang.org/x/sys/unix"
)

// Content stores the data of regular files while layers are read.
type Content interface {
	// Put stores size bytes of r and returns a handle to them. size is above 0.
	Put(r io.Reader, size int64) (Handle, error)
	// Drop reports that the tree no longer references the size bytes of h.
	Drop(h Handle, size int64) error
}

// Handle names data in a Content.
type Handle int64

// Node is a file of any type. A node with several names is a hard link.
type Node struct {
	Mode    uint32 // as in stat(2), type included
	UID     uint32
	GID     uint32
	Rdev    uint64 // of devices, as unix.Mkdev makes it
	Mtime   int64  // seconds
	MtimeNs uint32
	Size    int64  // of regular files
	Data    Handle // of regular files with a Size above 0
	Target  string // of symbolic links
	Xattrs  map[string]string
	Links   int // hard link count

	children map[string]*entry // of directories
}

// entry is a name in a directory.
type entry struct {
	node  *Node
	layer int // the last layer that touched this name or one below it
}

// Type returns the type bits of Mode.
func (n *Node) Type() uint32 { return n.Mode & unix.S_IFMT }

// IsDir reports whether n is a directory.
func (n *Node) IsDir() bool { return n.Type() == unix.S_IFDIR }

// IsRegular reports whether n is a regular file.
func (n *Node) IsRegular() bool { return n.Type() == unix.S_IFREG }

// Names returns the names in directory n, sorted bytewise.
func (n *Node) Names() []string { return slices.Sorted(maps.Keys(n.children)) }

// Child returns what directory n has under name, or nil.
func (n *Node) Child(name string) *Node {
	if e := n.children[name]; e != nil {
		return e.node
	}
	return nil
}

// Tree is a root file system under construction.
type Tree struct {
	root    *Node
	content Content
	layer   int // number of the layer being applied, from 1
	entries int
	max     int
}

// DefaultMaxEntries bounds how many entries all layers of an image may have together.
const DefaultMaxEntries = 4 << 20

// New returns an empty tree whose files' data goes to content.
func New(content Content) *Tree {
	return &Tree{root: newDir(), content: content, max: DefaultMaxEntries}
}

// Root returns the root directory.
func (t *Tree) Root() *Node { return t.root }

func newDir() *Node {
	return &Node{Mode: unix.S_IFDIR | 0o755, Links: 1, children: map[string]*entry{}}
}

// set puts n under name in dir, in place of what was there. A directory that replaces a directory keeps its children.
func (t *Tree) set(dir *Node, name string, n *Node) error {
	old := dir.children[name]
	if old != nil && old.node == n {
		old.layer = t.layer
		return nil
	}
	n.Links++
	if n.IsDir() && n.children == nil {
		n.children = map[string]*entry{}
	}
	if old != nil && old.node.IsDir() && n.IsDir() {
		n.children = old.node.children
		old.node.children = nil
	}
	dir.children[name] = &entry{node: n, layer: t.layer}
	if old != nil {
		return t.unlink(old.node)
	}
	return nil
}

// remove takes name and all below it out of dir.
func (t *Tree) remove(dir *Node, name string) error {
	e := dir.children[name]
	if e == nil {
		return nil
	}
	delete(dir.children, name)
	return t.unlink(e.node)
}

// unlink decrements n's link count. At zero it drops n's data or children.
func (t *Tree) unlink(n *Node) error {
	n.Links--
	if n.Links > 0 {
		return nil
	}
	for _, name := range n.Names() {
		if err := t.remove(n, name); err != nil {
			return err
		}
	}
	if n.IsRegular() && n.Size > 0 {
		return t.content.Drop(n.Data, n.Size)
	}
	return nil
}

// removeLower removes everything under dir that the current layer did not touch. It implements
// opaque directories.
func (t *Tree) removeLower(dir *Node) error {
	for _, name := range dir.Names() {
		e := dir.children[name]
		if e.layer < t.layer {
			if err := t.remove(dir, name); err != nil {
				return err
			}
			continue
		}
		if e.node.IsDir() {
			if err := t.removeLower(e.node); err != nil {
				return err
			}
		}
	}
	return nil
}
