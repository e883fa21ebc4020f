package subprocess

import (
	"fmt"
	"os/exec"
	"unsafe"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/kernel"
	"github.com/holdfast/holdfast/internal/container/seccomp"
)

// StartConfined starts cmd with no_new_privs and a seccomp filter. Neither it nor its descendants
// can gain privileges through set-user-ID programs, or sniff or forge packets, whatever their
// capabilities.
func StartConfined(cmd *exec.Cmd) error {
	filter, flags, err := seccomp.Compile(noRawSockets())
	if err != nil {
		return err
	}
	return kernel.OnThread(func() error { // the thread is confined like the child
		if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
			return err
		}
		if err := loadFilter(filter, flags); err != nil {
			return err
		}
		return cmd.Start()
	})
}

// noRawSockets denies raw and packet sockets, and io_uring, which can create sockets that seccomp
// does not see.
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
	flags := []specs.LinuxSeccompFlag{specs.LinuxSeccompFlagSpecAllow} // avoid the cost of the speculative store bypass mitigation
	return &specs.LinuxSeccomp{DefaultAction: specs.ActAllow, Flags: flags, Syscalls: []specs.LinuxSyscall{
		refuse("socket", family(unix.AF_PACKET)),
		refuse("socket", family(unix.AF_INET), kind(unix.SOCK_RAW)),
		refuse("socket", family(unix.AF_INET), kind(unix.SOCK_PACKET)),
		refuse("socket", family(unix.AF_INET6), kind(unix.SOCK_RAW)),
		refuse("io_uring_setup"),
	}}
}

// loadFilter permanently applies a seccomp filter to the calling thread and its future children.
func loadFilter(filter []unix.SockFilter, flags uint) error {
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := unix.RawSyscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, uintptr(flags), uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return fmt.Errorf("load seccomp filter: %w", errno)
	}
	return nil
}
