package subprocess

import (
	"fmt"
	"os/exec"
	"runtime"
	"unsafe"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/seccomp"
)

// StartConfined starts cmd so that neither it nor what it starts gets more rights by running a program, be it set-user-ID, or hears or
// forges packets, whatever its capabilities.
func StartConfined(cmd *exec.Cmd) error {
	filter, flags, err := seccomp.Compile(noRawSockets())
	if err != nil {
		return err
	}
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // for good: the thread is bound as the child is, and ends with this function
		err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
		if err == nil {
			err = loadFilter(filter, flags)
		}
		if err == nil {
			err = cmd.Start()
		}
		started <- err
	}()
	return <-started
}

// noRawSockets refuses sockets of raw packets, and io_uring, which makes sockets that no filter sees.
func noRawSockets() *specs.LinuxSeccomp {
	refuse := func(call string, args ...specs.LinuxSeccompArg) specs.LinuxSyscall {
		return specs.LinuxSyscall{Names: []string{call}, Action: specs.ActErrno, Args: args}
	}
	family := func(f uint64) specs.LinuxSeccompArg {
		return specs.LinuxSeccompArg{Index: 0, Op: specs.OpEqualTo, Value: f}
	}
	kind := func(k uint64) specs.LinuxSeccompArg { // the other bits are flags
		return specs.LinuxSeccompArg{Index: 1, Op: specs.OpMaskedEqual, Value: 0xf, ValueTwo: k}
	}
	flags := []specs.LinuxSeccompFlag{specs.LinuxSeccompFlagSpecAllow} // nothing of it is slower than without
	return &specs.LinuxSeccomp{DefaultAction: specs.ActAllow, Flags: flags, Syscalls: []specs.LinuxSyscall{
		refuse("socket", family(unix.AF_PACKET)),
		refuse("socket", family(unix.AF_INET), kind(unix.SOCK_RAW)),
		refuse("socket", family(unix.AF_INET), kind(unix.SOCK_PACKET)),
		refuse("socket", family(unix.AF_INET6), kind(unix.SOCK_RAW)),
		refuse("io_uring_setup"),
	}}
}

// loadFilter binds the calling thread, and what it starts, for good.
func loadFilter(filter []unix.SockFilter, flags uint) error {
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := unix.RawSyscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, uintptr(flags), uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return fmt.Errorf("load seccomp filter: %w", errno)
	}
	return nil
}
