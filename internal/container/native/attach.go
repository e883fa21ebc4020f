//go:build linux

package native

import (
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/stdio"
)

// Attach connects to a running container's streams. It implements container.Runtime; the Exec it returns is a
// *stdio.Exec.
func (r *Runtime) Attach(ctx context.Context, id string) (container.Exec, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	c, err := r.running(id)
	if err != nil {
		return nil, err
	}
	files, err := c.io.attach()
	if err != nil {
		files.Close()
		return nil, fmt.Errorf("attach to container %s: %w", id, err)
	}
	return stdio.NewExec(files, &attached{r: r, c: c, files: files}), nil
}

func (s *streams) attach() (files stdio.Files, err error) {
	if files.Stdout, err = s.out.Attach(); err != nil {
		return files, err
	}
	if s.err != nil {
		if files.Stderr, err = s.err.Attach(); err != nil {
			return files, err
		}
	}
	if files.Terminal, err = stdio.Dup(s.tty); err != nil {
		return files, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	files.Stdin, err = stdio.Dup(s.stdin)
	return files, err
}

// attached is a connection to a container's main process.
type attached struct {
	r     *Runtime
	c     *ctr
	files stdio.Files
}

// Signal implements stdio.Control.
func (a *attached) Signal(sig syscall.Signal) error {
	return a.r.Signal(context.Background(), a.c.id, sig)
}

// Wait implements stdio.Control.
func (a *attached) Wait() (int, error) {
	<-a.c.done
	return a.c.status().ExitCode, nil
}

// CloseStdin implements stdio.Control. The container reads the remaining input and then EOF.
func (a *attached) CloseStdin() error {
	var slot int
	err := a.c.save(a.r, false, func(rec *record) { slot, rec.Slots.Stdin = rec.Slots.Stdin, 0 })
	return errors.Join(err, a.c.io.closeStdin(), a.r.fdStore.drop(slot))
}

// Close implements stdio.Control.
func (a *attached) Close() error {
	a.c.io.out.Detach(a.files.Stdout)
	if a.c.io.err != nil {
		a.c.io.err.Detach(a.files.Stderr)
	}
	return nil
}
