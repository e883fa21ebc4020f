package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Import uploads an image archive and names it ref, or as the archive does if ref is "". source names the archive in the task.
func (d *Deployer) Import(ctx context.Context, source, ref string, tar io.Reader) (api.Image, error) {
	task := d.Progress.Start("import " + source)
	img, err := d.upload(ctx, ref, false, tar, task)
	task.Finish(Result{Image: &img, Err: err})
	return img, err
}

// uploadAttempts is how often upload tries. Its pauses double from one second, so together they last about reconnectFor.
const uploadAttempts = 6

// upload sends a tar to the agent and reports its progress. If the connection breaks, it starts again, unless the tar can
// be read only once. An agent closes remote connections when it restarts, or loses quorum for a moment.
func (d *Deployer) upload(ctx context.Context, ref string, hold bool, tar io.Reader, task Task) (api.Image, error) {
	whole := rereadable(tar)
	for attempt := 1; ; attempt++ {
		sent := &countingReader{r: tar, tell: func(n, total int64) {
			if n == total {
				task.Update("unpacking", 0, 0) // a bar that is full would look as if it hung
			} else {
				task.Update("sending it to the agent", n, total)
			}
		}}
		if whole != nil { // the transport may still be reading the previous attempt's reader
			sent.r, sent.total = io.NewSectionReader(whole, 0, whole.Size()), whole.Size()
		}
		img, err := d.Client.Import(ctx, ref, hold, sent)
		if !errors.Is(err, holdfast.ErrUnavailable) || attempt == 1 && !hold && !sent.began.Load() { // only a deployment waits for an agent
			return img, err
		}
		if whole == nil || attempt == uploadAttempts {
			return img, fmt.Errorf("the image upload was interrupted (check the network and holdfast node ls, then run the command again): %w", err)
		}
		task.Update("the upload was interrupted; trying again", 0, 0)
		if err := pause.For(ctx, time.Second<<(attempt-1)); err != nil {
			return img, err
		}
	}
}

// rereadable returns the unread part of r if r is a regular file or in memory, or else nil.
func rereadable(r io.Reader) *io.SectionReader {
	switch r := r.(type) {
	case *bytes.Reader:
		return io.NewSectionReader(r, r.Size()-int64(r.Len()), int64(r.Len()))
	case *os.File:
		info, err := r.Stat()
		if err != nil || !info.Mode().IsRegular() {
			return nil
		}
		if at, err := r.Seek(0, io.SeekCurrent); err == nil {
			return io.NewSectionReader(r, at, info.Size()-at)
		}
	}
	return nil
}

// countingReader tells how much was read, of how much; 0 when that is not known. It hides Close, and File's other
// methods, from the transport.
type countingReader struct {
	r        io.Reader
	n, total int64
	tell     func(n, total int64)
	began    atomic.Bool
}

func (c *countingReader) Read(p []byte) (int, error) {
	c.began.Store(true)
	n, err := c.r.Read(p)
	c.n += int64(n)
	c.tell(c.n, c.total)
	return n, err
}
