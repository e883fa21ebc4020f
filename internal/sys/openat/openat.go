//go:build linux

// Package openat opens files under an untrusted directory with openat2(2).
//
// May import only the standard library and golang.org/x/sys/unix.
package openat

import "golang.org/x/sys/unix"

// tries bounds the retries to about 50 ms.
const tries = 10_000

// Open opens path relative to dir with the given unix.O_* and unix.RESOLVE_* flags, plus O_CLOEXEC.
// The kernel fails to resolve "..", in the path or in a symlink, if a rename or mount happens
// anywhere on the machine at that moment. Open retries, so that a program that renames in a loop
// cannot deny access to others. It returns EAGAIN if all tries fail.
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
