//go:build linux

// Package initproc is the code that runs in a container before the container's program. It has two
// parts.
//
// The zygote is this binary, executed once per runtime from a read-only copy with Name as argv[0].
// It only clones children, which become children of the zygote's parent (CLONE_PARENT).
//
// A child never returns to the Go scheduler. It reads a program (a list of system calls built by
// package native), runs it, replies, and waits for the next, until a program ends in execve. This
// avoids starting the Go runtime again, and a waiting child shares nearly all of its memory with
// the zygote.
//
// This package and container/vm are the only exceptions to the rule against init functions. The init of a
// leaf package runs before the rest of a large binary is initialized, which keeps the zygote small.
// It also works in every binary, including tests, without a call in main.
//
// May import only small packages of the standard library.
package initproc
