package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/inspect"
	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/internal/container/vm"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Admit implements server.Engine. The loader has refused everything else that a node cannot run.
func (a *Agent) Admit(_ context.Context, d *holdfast.Deployment, _ bool) error {
	for _, s := range d.Services {
		for _, f := range s.Files {
			if f.Archive && !slices.ContainsFunc(s.Mounts, func(m holdfast.Mount) bool { return m.Type == "project" && m.Target == f.Target }) {
				return holdfast.Errorf(holdfast.ErrUnsupported, "service %s: the archive at %s is for Kubernetes: use a bind mount", s.Name, f.Target)
			}
		}
	}
	return nil
}

// Exec runs another process in the replica's container.
func (a *Agent) Exec(ctx context.Context, replica string, spec container.ExecSpec) (container.Exec, error) {
	if _, err := a.live(replica); err != nil {
		return nil, err
	}
	p, err := a.runtime.Exec(ctx, replica, spec)
	if err != nil || len(spec.Args) > 0 {
		return p, err
	}
	return held{p, func() { _ = a.runtime.Signal(context.WithoutCancel(ctx), replica, syscall.SIGTERM) }}, nil
}

// held is the command that a held one-off replica waited for. Closing it stops the replica.
type held struct {
	container.Exec
	end func()
}

// Close implements container.Exec.
func (h held) Close() error {
	defer h.end()
	return h.Exec.Close()
}

// Attach connects to the standard streams of the replica's own process.
func (a *Agent) Attach(ctx context.Context, replica string) (container.Exec, error) {
	if _, err := a.live(replica); err != nil {
		return nil, err
	}
	return a.runtime.Attach(ctx, replica)
}

// Signal sends sig to the replica's first process.
func (a *Agent) Signal(ctx context.Context, replica string, sig syscall.Signal) error {
	if _, err := a.live(replica); err != nil {
		return err
	}
	return a.runtime.Signal(ctx, replica, sig)
}

// Stats returns the replica's current resource usage.
func (a *Agent) Stats(ctx context.Context, replica string) (container.Stats, error) {
	if _, err := a.live(replica); err != nil {
		return container.Stats{}, err
	}
	return a.runtime.Stats(ctx, replica)
}

// Dial connects to a TCP port inside the replica.
func (a *Agent) Dial(ctx context.Context, replica string, port uint16) (net.Conn, error) {
	t, err := a.live(replica)
	if err != nil {
		return nil, err
	}
	addr := t.address()
	if !addr.IsValid() {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "replica %s has no network", replica)
	}
	conn, err := (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, "tcp", netip.AddrPortFrom(addr, port).String())
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "connect to port %d of %s: %w", port, replica, cause(err))
	}
	return conn, nil
}

// Logs yields the replica's output, which is available for as long as its record exists. With
// follow, it continues until the replica ends.
func (a *Agent) Logs(ctx context.Context, replica string, since time.Time, tail int, follow bool) iter.Seq2[logs.Entry, error] {
	opt := logs.Options{Since: since, Tail: tail}
	return func(yield func(logs.Entry, error) bool) {
		err := a.known(replica)
		if err == nil && follow {
			opt.Ended, err = a.endOf(ctx, replica)
		}
		if err != nil {
			yield(logs.Entry{}, err)
			return
		}
		for e, err := range logs.Read(ctx, a.logPath(replica), opt) {
			if errors.Is(err, fs.ErrNotExist) {
				return // nothing was written yet
			}
			if !yield(e, err) || err != nil {
				return
			}
		}
	}
}

// endOf returns a channel that is closed when the replica's task is done, or nil if the replica has
// ended. For a new replica, it waits until the task exists.
func (a *Agent) endOf(ctx context.Context, replica string) (<-chan struct{}, error) {
	for {
		snap := a.store.Snapshot()
		if t := a.task(replica); t != nil {
			return t.done, nil
		}
		st, reported := snap.Statuses.Get(replica)
		if _, wanted := snap.Replicas.Get(replica); !wanted || reported && st.State.Ended() {
			return nil, nil
		}
		if _, err := a.store.Wait(ctx, snap.Revision); err != nil {
			return nil, err
		}
	}
}

// Freed waits until an ended replica has released its resources on this node, which happens shortly
// after it ends. It returns immediately if the replica has not ended.
func (a *Agent) Freed(ctx context.Context, replica string) error {
	snap := a.store.Snapshot()
	if _, wanted := snap.Replicas.Get(replica); wanted {
		if st, reported := snap.Statuses.Get(replica); !reported || !st.State.Ended() {
			return nil
		}
	}
	t := a.task(replica)
	if t == nil {
		return nil
	}
	select {
	case <-t.done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (a *Agent) known(replica string) error {
	r, ok := a.store.Snapshot().Replicas.Get(replica)
	if !ok {
		return holdfast.Errorf(holdfast.ErrNotFound, "no replica %s", replica)
	}
	if r.Node != a.node.ID {
		return holdfast.Errorf(holdfast.ErrUnavailable, "replica %s is on node %s", replica, r.Node)
	}
	return nil
}

// live returns the task of a replica whose container runs here.
func (a *Agent) live(replica string) (*task, error) {
	if err := a.known(replica); err != nil {
		return nil, err
	}
	t := a.task(replica)
	if t == nil || closed(t.done) {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "replica %s has no running container", replica)
	}
	return t, nil
}

// inspector returns the inspect.Container for the sandbox s, whose main process is pid.
func inspector(s container.Sandbox, pid int) inspect.Container {
	if s.IsVM() {
		return vm.GuestOf(s)
	}
	return inspect.Process{PID: pid, UIDs: s.UIDs}
}

// inspect returns the inspector of the replica's running container.
func (a *Agent) inspect(ctx context.Context, replica string) (inspect.Container, error) {
	if _, err := a.live(replica); err != nil {
		return nil, err
	}
	all, err := a.runtime.List(ctx)
	if err != nil {
		return nil, fmt.Errorf("list containers: %w", err)
	}
	for _, s := range all {
		if s.ID == replica && s.PID > 0 && s.Phase != container.Exited {
			return inspector(s.Sandbox, s.PID), nil
		}
	}
	return nil, holdfast.Errorf(holdfast.ErrNotFound, "replica %s has no running container", replica)
}

// CopyFrom writes the file or directory tree at path in the replica to w as a tar archive.
func (a *Agent) CopyFrom(ctx context.Context, replica, path string, w io.Writer) error {
	c, err := a.inspect(ctx, replica)
	if err != nil {
		return err
	}
	return c.Pack(ctx, path, w)
}

// CopyTo unpacks the tar r into the directory dir of the replica.
func (a *Agent) CopyTo(ctx context.Context, replica, dir string, r io.Reader) error {
	c, err := a.inspect(ctx, replica)
	if err != nil {
		return err
	}
	return c.Unpack(ctx, dir, r)
}
