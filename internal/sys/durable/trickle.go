package durable

import (
	"io"
	"os"
	"syscall"
)

// Trickle returns a writer to f that flushes each write to disk. Syncing a large file only at the
// end would stall all other syncs on that disk. Write about 1 MiB at a time. f must still be
// synced.
func Trickle(f *os.File) io.Writer { return trickle{f} }

type trickle struct{ file *os.File }

func (t trickle) Write(p []byte) (int, error) {
	n, err := t.file.Write(p)
	if err != nil {
		return n, err
	}
	const writeAndWait = 7 // SYNC_FILE_RANGE_WRITE_AND_WAIT; fsync does not repeat errors that this reports
	return n, os.NewSyscallError("sync_file_range", syscall.SyncFileRange(int(t.file.Fd()), 0, 0, writeAndWait))
}
