package durable

import (
	"os"
	"syscall"
)

// flush writes f's dirty pages to disk, without its metadata.
func flush(f *os.File) error {
	const writeAndWait = 7 // SYNC_FILE_RANGE_WRITE_AND_WAIT; fsync does not repeat errors that this reports
	return os.NewSyscallError("sync_file_range", syscall.SyncFileRange(int(f.Fd()), 0, 0, writeAndWait))
}
