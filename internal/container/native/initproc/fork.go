//go:build linux

package initproc

import (
	"syscall"
	"unsafe" // also for go:linkname
)

// These are the Go runtime's fork hooks, which package syscall uses in the same way. They block
// signals during the fork and reset the child's handlers.

//go:linkname beforeFork syscall.runtime_BeforeFork
func beforeFork()

//go:linkname afterFork syscall.runtime_AfterFork
func afterFork()

//go:linkname afterForkInChild syscall.runtime_AfterForkInChild
func afterForkInChild()

// clone creates a child that serves programs from the socket ctl and never returns. This function
// and its callees must not grow the stack, allocate or take a lock, because the child has none of
// this process's other threads.
//
//go:noinline
//go:norace
//go:nocheckptr
func clone(flags uintptr, ctl uintptr) (int, syscall.Errno) {
	cloneArgs.flags = uint64(flags)
	beforeFork()
	pid, _, errno := syscall.RawSyscall(sysClone3, uintptr(unsafe.Pointer(&cloneArgs)), cloneArgsSize, 0)
	if errno != 0 || pid != 0 {
		afterFork()
		return int(pid), errno
	}
	afterForkInChild()
	serve(ctl)
	return 0, 0
}
