//go:build linux

package supervisor

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Client implements container.Runtime by calling a supervisor. It connects on demand and reconnects
// after a supervisor restart. A call waits for a connection until its context is done or
// ConnectTimeout has passed; the timeout gives ErrUnavailable. If the supervisor dies during Start,
// the call also fails with ErrUnavailable and the outcome is unknown; use List to find out.
type Client struct {
	socket string

	mu     sync.Mutex
	idle   []*wire
	closed bool
}

var _ container.Runtime = (*Client)(nil)

// ConnectTimeout is how long a call waits for an unreachable supervisor.
const ConnectTimeout = 5 * time.Second

// maxIdle is the maximum number of pooled idle connections.
const maxIdle = 8

func dial(socket string) (*Client, error) {
	c := &Client{socket: socket}
	w, err := c.connect()
	if err != nil {
		return nil, err
	}
	c.release(w)
	return c, nil
}

// Close closes idle connections. Calls after it fail.
func (c *Client) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, w := range c.idle {
		w.conn.Close()
	}
	c.idle = nil
	return nil
}

func (c *Client) connect() (*wire, error) {
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: c.socket, Net: "unix"})
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "connect to supervisor: %w", err)
	}
	return &wire{conn: conn}, nil
}

// acquire returns a live connection, from the pool or newly dialed.
func (c *Client) acquire(ctx context.Context) (*wire, error) {
	for w := c.take(); w != nil; w = c.take() {
		if w.alive() {
			return w, nil
		}
		w.conn.Close()
	}
	deadline := time.After(ConnectTimeout)
	for wait := time.Millisecond; ; wait = min(2*wait, 100*time.Millisecond) {
		w, err := c.connect()
		if err == nil {
			return w, nil
		}
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-deadline:
			return nil, err
		case <-time.After(wait):
		}
	}
}

func (c *Client) take() *wire {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.idle) == 0 {
		return nil
	}
	w := c.idle[len(c.idle)-1]
	c.idle = c.idle[:len(c.idle)-1]
	return w
}

func (c *Client) release(w *wire) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || len(c.idle) >= maxIdle {
		w.conn.Close()
		return
	}
	c.idle = append(c.idle, w)
}

// call sends req and decodes its result into result, unless that is nil.
func (c *Client) call(ctx context.Context, req request, result any) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	w, err := c.acquire(ctx)
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { w.conn.SetDeadline(time.Unix(1, 0)) }) //nolint:errcheck // fails only on a closed connection
	rep, files, err := w.roundTrip(req)
	if !stop() {
		w.conn.Close()
		closeFiles(files)
		return context.Cause(ctx)
	}
	closeFiles(files)
	if err != nil {
		w.conn.Close()
		return err
	}
	c.release(w)
	if err := rep.Err.Err(); err != nil || result == nil {
		return err
	}
	if err := json.Unmarshal(rep.Result, result); err != nil {
		return fmt.Errorf("decode supervisor's response to %s: %w", req.Op, err)
	}
	return nil
}

// roundTrip sends one request and receives its reply.
func (w *wire) roundTrip(req request) (rep reply, files []*os.File, err error) {
	if err = w.write(req); err == nil {
		files, err = w.read(&rep)
	}
	if err != nil {
		err = holdfast.Errorf(holdfast.ErrUnavailable, "ask supervisor to %s: %w", req.Op, err)
	}
	return rep, files, err
}

// Prewarm implements container.Runtime.
func (c *Client) Prewarm(ctx context.Context, opt container.SandboxOptions) (s container.Sandbox, err error) {
	err = c.call(ctx, request{Op: "prewarm", Prewarm: &opt}, &s)
	return s, err
}

// Start implements container.Runtime. It ignores cancellation once the request is under way,
// because a start takes only milliseconds. Kill interrupts the boot of a virtual machine.
func (c *Client) Start(ctx context.Context, spec container.Spec) (s container.Status, err error) {
	if err := ctx.Err(); err != nil {
		return s, err
	}
	err = c.call(context.WithoutCancel(ctx), request{Op: "start", Spec: &spec}, &s)
	return s, err
}

// Signal implements container.Runtime.
func (c *Client) Signal(ctx context.Context, id string, sig syscall.Signal) error {
	return c.call(ctx, request{Op: "signal", ID: id, Signal: int(sig)}, nil)
}

// Kill implements container.Runtime.
func (c *Client) Kill(ctx context.Context, id string) error {
	return c.call(ctx, request{Op: "kill", ID: id}, nil)
}

// Remove implements container.Runtime.
func (c *Client) Remove(ctx context.Context, id string) error {
	return c.call(ctx, request{Op: "remove", ID: id}, nil)
}

// List implements container.Runtime.
func (c *Client) List(ctx context.Context) (list []container.Status, err error) {
	err = c.call(ctx, request{Op: "list"}, &list)
	return list, err
}

// Stats implements container.Runtime.
func (c *Client) Stats(ctx context.Context, id string) (s container.Stats, err error) {
	err = c.call(ctx, request{Op: "stats", ID: id}, &s)
	return s, err
}

// Pause implements container.Runtime.
func (c *Client) Pause(ctx context.Context, id string) error {
	return c.call(ctx, request{Op: "pause", ID: id}, nil)
}

// Resume implements container.Runtime.
func (c *Client) Resume(ctx context.Context, id string) error {
	return c.call(ctx, request{Op: "resume", ID: id}, nil)
}

// MoveFence sets the deadline at which fenced containers are killed.
func (c *Client) MoveFence(ctx context.Context, to Fence) error {
	return c.call(ctx, request{Op: "fence", Fence: &to}, nil)
}

// Fence returns the current fence deadline.
func (c *Client) Fence(ctx context.Context) (f Fence, err error) {
	err = c.call(ctx, request{Op: "fence"}, &f)
	return f, err
}

// hello identifies a supervisor.
type hello struct {
	PID     int    `json:"pid"`
	Binary  string `json:"binary"`  // identifies the build
	Started int64  `json:"started"` // changes on upgrade, when the PID does not
}

func (c *Client) hello(ctx context.Context) (h hello, err error) {
	err = c.call(ctx, request{Op: "hello"}, &h)
	return h, err
}

// PID returns the supervisor's process ID. It is valid for the caller only if both share a PID
// namespace.
func (c *Client) PID(ctx context.Context) (int, error) {
	h, err := c.hello(ctx)
	return h.PID, err
}

// Watch implements container.Runtime. After a supervisor restart, it delivers all current statuses
// again.
func (c *Client) Watch(ctx context.Context) (<-chan container.Status, error) {
	w, err := c.openWatch(ctx)
	if err != nil {
		return nil, err
	}
	out := make(chan container.Status)
	go func() {
		defer close(out)
		for {
			if w != nil {
				follow(ctx, w, out)
			}
			if ctx.Err() != nil {
				return
			}
			w, _ = c.openWatch(ctx) // openWatch backs off, so retry forever
		}
	}()
	return out, nil
}

func (c *Client) openWatch(ctx context.Context) (*wire, error) {
	w, err := c.acquire(ctx)
	if err != nil {
		return nil, err
	}
	if err := w.write(request{Op: "watch"}); err != nil {
		w.conn.Close()
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "watch containers: %w", err)
	}
	return w, nil
}

// follow delivers statuses until the connection closes or ctx is done.
func follow(ctx context.Context, w *wire, out chan<- container.Status) {
	defer w.conn.Close()
	defer context.AfterFunc(ctx, func() { w.conn.Close() })()
	for {
		var rep reply
		files, err := w.read(&rep)
		closeFiles(files)
		var status container.Status
		if err == nil && rep.Err == nil {
			err = json.Unmarshal(rep.Result, &status)
		}
		if err != nil || rep.Err != nil {
			return
		}
		select {
		case out <- status:
		case <-ctx.Done():
			return
		}
	}
}
