//go:build linux

package oci

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/stdio"
)

// Attach implements container.Runtime. The Exec it returns is a *stdio.Exec.
func (r *Runtime) Attach(_ context.Context, id string) (container.Exec, error) {
	b, err := r.running(id)
	if err != nil {
		return nil, err
	}
	c := &connection{r: r, b: b}
	if err := c.open(); err != nil {
		c.files.Close()
		return nil, errors.Join(fmt.Errorf("attach to container %s: %w", id, err), c.Close())
	}
	return stdio.NewExec(c.files, c), nil
}

// connection is a client's connection to a container's main process.
type connection struct {
	r     *Runtime
	b     *box
	files stdio.Files
}

// open opens the client's ends of the streams that the container has.
func (c *connection) open() (err error) {
	pipes := []**os.File{&c.files.Stdout, &c.files.Stderr}
	for i, s := range c.b.out.streams {
		if *pipes[i], err = s.Attach(); err != nil {
			return err
		}
	}
	if c.files.Terminal, err = stdio.Dup(c.b.master); err != nil {
		return err
	}
	c.files.Stdin, err = stdio.Dup(c.b.stdin)
	return err
}

// Signal and the following methods implement stdio.Control.
func (c *connection) Signal(sig syscall.Signal) error {
	return c.r.Signal(context.Background(), c.b.Status.ID, sig)
}

func (c *connection) Wait() (int, error) {
	<-c.b.ended
	c.r.mu.Lock()
	defer c.r.mu.Unlock()
	return c.b.Status.ExitCode, nil
}

// CloseStdin permanently closes the runtime's end of the container's stdin. Attached clients are
// then its only writers.
func (c *connection) CloseStdin() error {
	if c.b.stdin == nil {
		return nil
	}
	return ignore(c.b.stdin.Close(), os.ErrClosed)
}

func (c *connection) Close() error {
	pipes := []*os.File{c.files.Stdout, c.files.Stderr}
	for i, s := range c.b.out.streams {
		s.Detach(pipes[i])
	}
	return nil
}
