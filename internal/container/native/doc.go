//go:build linux

// Package native is Holdfast's own container.Runtime, in pure Go. It runs inside the supervisor
// process and manages namespaces, mounts, cgroups and process lifecycles.
//
// Sandboxes are prewarmed: a child of the zygote (package initproc) waits in new namespaces and
// cgroups. Start assembles the root file system on a thread that enters the child's mount
// namespace. Every path that an image or volume could have tampered with is resolved with
// openat2(RESOLVE_IN_ROOT) and then used only by descriptor. Finally the child receives a list of
// system calls that ends in execve.
//
// The package needs Linux 5.12. Image files are mounted directly on 6.12 and later, and through a
// loop device before that. User namespaces are the default where overlayfs supports ID-mapped
// layers (5.19).
//
// May import only package holdfast, sys/{durable,openat,pidfd}, container,
// container/{apparmor,cgroup,children,kernel,passwd,seccomp,stdio,watch}, its own sub-packages and libraries.
package native
