//go:build linux

package pidfd

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// UnknownExit is the exit code reported when the real one cannot be recovered.
const UnknownExit = 255

// Exit returns the exit code of an exited process, or 128+signal if it was killed. It reaps the
// process if that is a child of the caller. The code of any other process is available while it is
// a zombie and, since Linux 6.15, for as long as the pidfd is open. Otherwise the code is
// UnknownExit. startTime is the process's Stat.StartTime.
func Exit(fd, pid int, startTime uint64) (code int, ended bool) {
	code, ended, err := Reap(fd, unix.WNOHANG)
	if err == nil {
		return code, ended
	}
	if !Exited(fd) { // not our child
		return 0, false
	}
	if s, err := ReadStat(pid); err == nil && s.State == 'Z' && s.StartTime == startTime {
		return codeOf(s.exit), true
	}
	if status, ok := lastStatus(fd); ok {
		return codeOf(status), true
	}
	return UnknownExit, true
}

// Reap reaps a child of this process. It blocks until the child exits, unless flags include
// unix.WNOHANG. It returns unix.ECHILD for another process's child.
func Reap(fd, flags int) (code int, ended bool, err error) {
	var info struct { // siginfo_t as waitid(2) fills it in
		signo, errno, code, _ int32
		pid                   int32
		uid                   uint32
		status                int32
		_                     [100]byte
	}
	err = unix.EINTR
	for errors.Is(err, unix.EINTR) {
		err = unix.Waitid(unix.P_PIDFD, fd, (*unix.Siginfo)(unsafe.Pointer(&info)), unix.WEXITED|flags, nil)
	}
	const exited = 1 // CLD_EXITED
	switch {
	case errors.Is(err, unix.EAGAIN): // the pidfd is non-blocking
		return 0, false, nil
	case err != nil || info.pid == 0:
		return 0, false, err
	case info.code == exited:
		return int(info.status), true, nil
	}
	return 128 + int(info.status), true, nil
}

func codeOf(status syscall.WaitStatus) int {
	if status.Signaled() {
		return 128 + int(status.Signal())
	}
	return status.ExitStatus()
}

// lastStatus returns the wait status of an already reaped process.
func lastStatus(fd int) (syscall.WaitStatus, bool) {
	// struct pidfd_info of <linux/pidfd.h>, first version.
	var info struct {
		mask, cgroup                                                      uint64
		pid, tgid, ppid, ruid, rgid, euid, egid, suid, sgid, fsuid, fsgid uint32
		exit                                                              int32
	}
	const (
		getInfo  = 0xc000ff0b | unsafe.Sizeof(info)<<16 // PIDFD_GET_INFO
		infoExit = 1 << 3                               // PIDFD_INFO_EXIT
	)
	info.mask = infoExit
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), getInfo, uintptr(unsafe.Pointer(&info)))
	return syscall.WaitStatus(info.exit), errno == 0 && info.mask&infoExit != 0
}

// Stat holds fields of /proc/PID/stat; see proc_pid_stat(5).
type Stat struct {
	State     byte   // 'Z' for a zombie
	StartTime uint64 // in clock ticks since boot; with the PID it identifies the process
	exit      syscall.WaitStatus
}

// ReadStat returns the Stat of the process with the ID.
func ReadStat(pid int) (Stat, error) {
	text, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return Stat{}, err
	}
	_, rest, ok := strings.Cut(string(text[strings.LastIndexByte(string(text), ')')+1:]), " ")
	fields := strings.Fields(rest)
	const first, start, exit = 3, 22, 52
	if !ok || len(fields) <= exit-first {
		return Stat{}, fmt.Errorf("parse stat of process %d: %q", pid, text)
	}
	s := Stat{State: fields[0][0]}
	if s.StartTime, err = strconv.ParseUint(fields[start-first], 10, 64); err != nil {
		return Stat{}, fmt.Errorf("parse stat of process %d: %w", pid, err)
	}
	status, err := strconv.Atoi(fields[exit-first])
	if err != nil {
		return Stat{}, fmt.Errorf("parse stat of process %d: %w", pid, err)
	}
	s.exit = syscall.WaitStatus(status)
	return s, nil
}
