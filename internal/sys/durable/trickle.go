package durable

import (
	"io"
	"os"
	"syscall"
)

// Trickle returns a writer to f whose writes wait until the disk has taken them. A large file that is synced at its end alone comes to the
// disk all at once, and everybody else's sync waits behind it. Write about a MiB at a time; f must still be synced.
func Trickle(f *os.File) io.Writer { return trickle{f} }

type trickle struct{ file *os.File }

func (t trickle) Write(p []byte) (int, error) {
	n, err := t.file.Write(p)
	if err != nil {
		return n, err
	}
	const writeAndWait = 7 // SYNC_FILE_RANGE_WRITE_AND_WAIT; an error that it reports the sync will not report again
	return n, os.NewSyscallError("sync_file_range", syscall.SyncFileRange(int(t.file.Fd()), 0, 0, writeAndWait))
}
