package eventloop

import (
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// sendMore sends p with MSG_MORE, so the kernel may combine it with the next write into one packet.
func sendMore(fd int32, p []byte) (int, syscall.Errno) {
	n, _, errno := syscall.RawSyscall6(syscall.SYS_SENDTO, uintptr(fd), uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)),
		unix.MSG_NOSIGNAL|unix.MSG_MORE, 0, 0)
	return int(n), errno
}

// sendFile sends n bytes of file starting at offset from. It blocks on the disk if they are not in
// the page cache.
func sendFile(to int32, file int, from int64, n int) (int, syscall.Errno) {
	sent, _, errno := syscall.RawSyscall6(
		syscall.SYS_SENDFILE, uintptr(to), uintptr(file), uintptr(unsafe.Pointer(&from)), uintptr(n), 0, 0)
	return int(sent), errno
}

// residentStep is the distance between resident's probes. The kernel reads ahead and evicts in
// larger units.
const residentStep = 128 << 10

// resident reports whether n bytes of file starting at offset from are in the page cache, judging
// by a few probes. It overwrites scratch. It reports true if the file system cannot tell.
func resident(file int, from int64, n int, scratch []byte) bool {
	last := from + int64(n) - 1
	for at := from; ; at = min(at+residentStep, last) {
		iov := unix.Iovec{Base: &scratch[0], Len: 1}
		_, _, errno := syscall.RawSyscall6(
			unix.SYS_PREADV2, uintptr(file), uintptr(unsafe.Pointer(&iov)), 1, uintptr(at), 0, unix.RWF_NOWAIT)
		if errno == unix.EAGAIN {
			return false
		}
		if at >= last {
			return true
		}
	}
}

// readAt reads from file at offset from. It blocks on the disk if the data is not in the page
// cache.
func readAt(file int, from int64, p []byte) (int, syscall.Errno) {
	n, _, errno := syscall.RawSyscall6(
		syscall.SYS_PREAD64, uintptr(file), uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), uintptr(from), 0, 0)
	if errno != 0 {
		return 0, errno
	}
	return int(n), 0
}

// readThrough loads a range of f into the page cache. Errors are ignored; they surface when the
// range is sent.
func readThrough(f *os.File, from, to int64) {
	buf := make([]byte, 256<<10)
	for from < to {
		n, err := f.ReadAt(buf[:min(int64(len(buf)), to-from)], from)
		if err != nil || n == 0 {
			return
		}
		from += int64(n)
	}
}
