//go:build linux

package oci

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/stdio"
)

// output copies a container's output to its log and to attached clients. The container writes to
// FIFOs that it holds open read-write, so it never sees a broken pipe. No output is lost while the
// runtime is down, except what is still in the FIFO if the container exits during that time.
type output struct {
	log     *stdio.Log
	streams []*stdio.Stream // stdout and stderr; one for a terminal, or none if it was lost in a restart
}

var streamNames = []string{"stdout", "stderr"}

// openOutput starts copying from the container's FIFOs or terminal.
func (r *Runtime) openOutput(b *box) (*output, error) {
	o := &output{log: stdio.NewLog(b.Spec.Log, r.cfg.Now)}
	if b.Spec.OCI.Process.Terminal {
		f, err := stdio.Dup(b.master) // the stream closes its file at EOF, which must not hang up the terminal
		if f != nil {
			o.read(f, "stdout")
		}
		return o, err
	}
	for _, name := range streamNames {
		f, err := os.OpenFile(b.path(r, name), os.O_RDONLY|unix.O_NONBLOCK, 0)
		if err != nil {
			o.stop()
			return nil, fmt.Errorf("open output: %w", err)
		}
		o.read(f, name)
	}
	return o, nil
}

// read copies output from f in the background until EOF.
func (o *output) read(f *os.File, name string) {
	s := stdio.NewStream(name, f, o.log)
	o.streams = append(o.streams, s)
	go s.Run()
}

// drain waits up to limit for EOF, then stops. A process that outlives the container may hold a
// FIFO open.
func (o *output) drain(limit time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	for _, s := range o.streams {
		select {
		case <-s.Done():
		case <-ctx.Done():
		}
	}
	o.stop()
}

// stop stops reading and closes the log. It may be called more than once.
func (o *output) stop() {
	for _, s := range o.streams {
		s.Stop()
		<-s.Done()
	}
	o.log.Close()
}
