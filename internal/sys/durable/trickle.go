package durable

import (
	"io"
	"os"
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
	return n, flush(t.file)
}
