//go:build linux

package initproc

import (
	"syscall"
	"unsafe"
)

// initFork forks and returns in the child. The parent becomes the container's PID 1 and never
// returns.
//
//go:nosplit
//go:norace
//go:nocheckptr
func initFork() syscall.Errno {
	blockSignals()
	// Seccomp filters reject clone3, because they cannot inspect its flags.
	pid, _, errno := syscall.RawSyscall6(syscall.SYS_CLONE, uintptr(syscall.SIGCHLD), 0, 0, 0, 0, 0)
	if errno != 0 || pid == 0 {
		return errno
	}
	forked = pid
	becomeInit()
	return 0
}

//go:nosplit
//go:norace
//go:nocheckptr
func blockSignals() {
	sigset = ^uint64(0)
	syscall.RawSyscall6(syscall.SYS_RT_SIGPROCMASK, sigBlock, uintptr(unsafe.Pointer(&sigset)), 0, 8, 0, 0) //nolint:errcheck // the child cannot report an error
}

// becomeInit is the main loop of PID 1. forked is the main process, or 0 if there is none.
//
//go:nosplit
//go:norace
//go:nocheckptr
func becomeInit() {
	blockSignals()
	syscall.RawSyscall(sysCloseRange, 0, ^uintptr(0)>>32, 0) //nolint:errcheck // the child cannot report an error
	for {
		reapAndForward()
	}
}

const sigBlock = 0 // SIG_BLOCK

// reapAndForward waits for one signal and handles it. All signals must be blocked.
//
//go:nosplit
//go:norace
//go:nocheckptr
func reapAndForward() {
	sig, _, errno := syscall.RawSyscall6(syscall.SYS_RT_SIGTIMEDWAIT, uintptr(unsafe.Pointer(&sigset)),
		uintptr(unsafe.Pointer(&siginfo)), 0, 8, 0, 0)
	if errno == syscall.EINTR {
		return
	}
	if errno != 0 {
		exit(125) // the container's seccomp filter forbids the call; exit rather than spin
	}
	if sig != uintptr(syscall.SIGCHLD) && forked == 0 {
		exit(0)
	}
	if sig != uintptr(syscall.SIGCHLD) {
		syscall.RawSyscall(syscall.SYS_KILL, forked, sig, 0) //nolint:errcheck // the child cannot report an error
		return
	}
	for {
		pid, _, errno := syscall.RawSyscall6(syscall.SYS_WAIT4, ^uintptr(0), uintptr(unsafe.Pointer(&status)),
			syscall.WNOHANG, 0, 0, 0)
		if errno == syscall.EINTR {
			continue
		}
		if errno != 0 || pid == 0 {
			return
		}
		if pid == forked {
			exit(exitCode(status))
		}
	}
}

// exitCode converts a wait status to a shell exit code: 128+signal for a killed process.
//
//go:nosplit
//go:norace
func exitCode(status int32) uintptr {
	if sig := status & 0x7f; sig != 0 {
		return uintptr(128 + sig)
	}
	return uintptr(status >> 8 & 0xff)
}
