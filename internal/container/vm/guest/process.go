//go:build linux

package guest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/internal/container/vm/protocol"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// process is the container's main process, or one started by Exec.
type process struct {
	conn container.Exec // nil if the main process exited at once
	// wait copies the output to s, and returns the exit status.
	wait func(ctx context.Context, s protocol.Streams) (protocol.Response, error)
}

// start starts the container. It needs no user namespace, because the VM holds nothing else.
func (g *guest) start(ctx context.Context, spec container.Spec, network *protocol.Network) (err error) {
	stdout, toStdout := io.Pipe()
	stderr, toStderr := io.Pipe()
	g.runtime, err = native.New(native.Config{Dir: scratchDir + "/containers", HostUserNS: true, Stdout: toStdout, Stderr: toStderr})
	if err != nil {
		return err
	}
	sandbox, err := g.runtime.Prewarm(ctx, container.SandboxOptions{})
	if err != nil {
		return err
	}
	if err := configureNetwork(sandbox.NetNS, network); err != nil {
		return fmt.Errorf("configure the guest's network: %w", err)
	}
	spec.Sandbox = sandbox.ID
	if g.main, err = g.runtime.Start(ctx, spec); err != nil {
		return errors.Unwrap(err) // the node names the container
	}
	conn, err := g.runtime.Attach(ctx, spec.ID) // for input and signals
	if err != nil && !errors.Is(err, holdfast.ErrNotFound) {
		return err
	}
	g.processes[protocol.MainProcess] = &process{conn, func(ctx context.Context, s protocol.Streams) (protocol.Response, error) {
		defer copyOutput(s, stdout, stderr).Wait()
		defer toStdout.Close()
		defer toStderr.Close()
		return g.awaitExit(ctx)
	}}
	close(g.started)
	return nil
}

func (g *guest) awaitExit(ctx context.Context) (protocol.Response, error) {
	changes, err := g.runtime.Watch(ctx)
	if err != nil {
		return protocol.Response{}, err
	}
	for status := range changes {
		if status.Phase == container.Exited {
			unix.Sync() // pages of volumes that were written through mmap may not have reached the node
			return protocol.Response{ExitCode: uint8(status.ExitCode), OOM: status.OOM}, nil
		}
	}
	return protocol.Response{}, ctx.Err()
}

// copyOutput copies in the background until the readers end or the caller disconnects. stderr may be nil.
func copyOutput(to protocol.Streams, stdout, stderr io.Reader) *sync.WaitGroup {
	var copies sync.WaitGroup
	copies.Go(func() { _, _ = io.Copy(to.Stdout, stdout) })
	if stderr != nil {
		copies.Go(func() { _, _ = io.Copy(to.Stderr, stderr) })
	}
	return &copies
}

// exec starts a process and returns its number.
func (g *guest) exec(ctx context.Context, spec container.ExecSpec) (int, error) {
	conn, err := g.runtime.Exec(ctx, g.main.ID, spec)
	if err != nil {
		return 0, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.last++
	number := g.last
	remove := func() {
		conn.Close()
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.processes, number)
	}
	abandoned := time.AfterFunc(waitWithin, remove)
	g.processes[number] = &process{conn, func(ctx context.Context, s protocol.Streams) (protocol.Response, error) {
		abandoned.Stop()
		context.AfterFunc(ctx, remove)
		defer copyOutput(s, conn.Stdout(), conn.Stderr()).Wait()
		code, err := conn.Wait()
		return protocol.Response{ExitCode: uint8(code)}, err
	}}
	return number, nil
}

// control performs the calls that address a process.
func (g *guest) control(ctx context.Context, req protocol.Request, s protocol.Streams) (resp protocol.Response, err error) {
	g.mu.Lock()
	p := g.processes[req.Process]
	g.mu.Unlock()
	switch {
	case p != nil && req.Op == protocol.Wait:
		return p.wait(ctx, s)
	case p == nil || p.conn == nil:
		err = holdfast.Errorf(holdfast.ErrNotFound, "the process has exited")
	case req.Op == protocol.Signal:
		err = p.conn.Signal(req.Signal)
	case req.Op == protocol.Resize:
		err = p.conn.Resize(req.Rows, req.Cols)
	case req.Op == protocol.Input && p.conn.Stdin() != nil:
		if _, err = io.Copy(p.conn.Stdin(), s.Stdin); err == nil {
			err = p.conn.Stdin().Close()
		}
	}
	return resp, err
}
