//go:build linux

// Package openat opens files below a directory whose contents are not trusted, by openat2(2). It may import only the standard library
// and golang.org/x/sys/unix.
package openat

import "golang.org/x/sys/unix"

// tries are as many as fit into some 50 ms.
const tries = 10_000

// Open opens path at the directory dir, by unix.O_* and unix.RESOLVE_*; the descriptor ends with exec. The kernel gives up on a path
// with ".." in it, or in a link, when anything on the machine is renamed or mounted at that moment: it is asked again, so that a program
// which renames without end keeps nobody from his files. EAGAIN when it did all the same.
func Open(dir int, path string, flags int, resolve uint64) (fd int, err error) {
	how := unix.OpenHow{Flags: uint64(flags | unix.O_CLOEXEC), Resolve: resolve}
	for range tries {
		fd, err = unix.Openat2(dir, path, &how)
		if err != unix.EAGAIN && err != unix.EINTR {
			return fd, err
		}
	}
	return -1, unix.EAGAIN
}
