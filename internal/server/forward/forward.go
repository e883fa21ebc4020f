// Package forward sends a user's API request to the node that can serve it, and gathers responses
// from all nodes.
package forward

import (
	"context"
	"errors"
	"io"
	"iter"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Forwarder performs operations on a replica wherever it runs: through the local agent, or through
// its node's API. It serves this node's users only. Requests from other nodes are never forwarded
// again.
type Forwarder struct {
	local server.Engine
	state *store.Store
	node  string
	dial  func(ctx context.Context, node string) (net.Conn, error) // nil if no other node can be reached

	mu      sync.Mutex
	clients map[string]*api.Client // by node
}

// New returns the Forwarder of node. dial connects to another node's API; it is nil if no other
// node can be reached.
func New(local server.Engine, state *store.Store, node string, dial func(ctx context.Context, node string) (net.Conn, error)) *Forwarder {
	return &Forwarder{local: local, state: state, node: node, dial: dial, clients: map[string]*api.Client{}}
}

// Enabled reports whether f can reach other nodes. f may be nil.
func (f *Forwarder) Enabled() bool { return f != nil && f.dial != nil }

// locate returns the client of a replica's node, or nil if the replica is local or unknown.
func (f *Forwarder) locate(replica string) (*api.Client, *holdfast.Replica, error) {
	snap := f.state.Snapshot()
	r, ok := snap.Replicas.Get(replica)
	if !ok || r.Node == f.node || f.dial == nil {
		return nil, nil, nil
	}
	if snap.NodeStatus(r.Node).Dead() {
		return nil, nil, holdfast.Errorf(holdfast.ErrUnavailable, "replica %s is on node %s, which is dead", replica, snap.NodeName(r.Node))
	}
	return f.Client(r.Node), r, nil
}

// Remote is like Client, but returns ErrUnavailable unless f is Enabled.
func (f *Forwarder) Remote(node string) (*api.Client, error) {
	if f == nil || f.dial == nil {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "node %s is unreachable from this node", node)
	}
	return f.Client(node), nil
}

// Client returns the client of another node's API.
func (f *Forwarder) Client(node string) *api.Client {
	f.mu.Lock()
	defer f.mu.Unlock()
	c := f.clients[node]
	if c == nil {
		name := f.state.Snapshot().NodeName(node)
		c = api.NewClient("node "+name, func(ctx context.Context) (net.Conn, error) { return f.dial(ctx, node) })
		f.clients[node] = c
	}
	return c
}

// Admit implements server.Engine.
func (f *Forwarder) Admit(ctx context.Context, d *holdfast.Deployment, dryRun bool) error {
	return f.local.Admit(ctx, d, dryRun)
}

// Exec implements server.Processes.
func (f *Forwarder) Exec(ctx context.Context, replica string, spec container.ExecSpec) (container.Exec, error) {
	c, _, err := f.locate(replica)
	if err != nil || c == nil {
		return Locally(err, func() (container.Exec, error) { return f.local.Exec(ctx, replica, spec) })
	}
	return c.Exec(ctx, replica, api.ExecSpec(spec))
}

// Locally returns err if it is not nil, and otherwise calls do. It is the local branch after a
// lookup of the node to forward to.
func Locally[T any](err error, do func() (T, error)) (out T, _ error) {
	if err != nil {
		return out, err
	}
	return do()
}

// Attach implements server.Processes.
func (f *Forwarder) Attach(ctx context.Context, replica string) (container.Exec, error) {
	c, r, err := f.locate(replica)
	if err != nil || c == nil {
		return Locally(err, func() (container.Exec, error) { return f.local.Attach(ctx, replica) })
	}
	rel, ok := f.state.Snapshot().ReleaseOfReplica(r)
	return c.Attach(ctx, replica, ok && rel.Spec.Process.TTY)
}

// Signal implements server.Processes.
func (f *Forwarder) Signal(ctx context.Context, replica string, sig syscall.Signal) error {
	c, _, err := f.locate(replica)
	if err != nil || c == nil {
		return locallyErr(err, func() error { return f.local.Signal(ctx, replica, sig) })
	}
	return c.Signal(ctx, replica, sig)
}

func locallyErr(err error, do func() error) error {
	if err != nil {
		return err
	}
	return do()
}

// Stats implements server.Processes.
func (f *Forwarder) Stats(ctx context.Context, replica string) (container.Stats, error) {
	c, r, err := f.locate(replica)
	if err != nil || c == nil {
		return Locally(err, func() (container.Stats, error) { return f.local.Stats(ctx, replica) })
	}
	for usage, err := range c.Stats(ctx, r.App, r.Service, time.Second, 1) {
		if err != nil {
			return container.Stats{}, err
		}
		for _, u := range usage.Replicas {
			if u.ID == replica {
				return container.Stats(u.Stats), nil
			}
		}
	}
	return container.Stats{}, holdfast.Errorf(holdfast.ErrNotFound, "node %s has no stats for replica %s", r.Node, replica)
}

// Dial implements server.Processes.
func (f *Forwarder) Dial(ctx context.Context, replica string, port uint16) (net.Conn, error) {
	c, _, err := f.locate(replica)
	if err != nil || c == nil {
		return Locally(err, func() (net.Conn, error) { return f.local.Dial(ctx, replica, port) })
	}
	return c.Forward(ctx, replica, port)
}

// CopyFrom implements server.Copier.
func (f *Forwarder) CopyFrom(ctx context.Context, replica, path string, w io.Writer) error {
	c, _, err := f.locate(replica)
	if err != nil || c == nil {
		return locallyErr(err, func() error { return f.local.CopyFrom(ctx, replica, path, w) })
	}
	tar, err := c.CopyFrom(ctx, replica, path)
	if err != nil {
		return err
	}
	defer tar.Close()
	_, err = io.Copy(w, tar)
	return err
}

// CopyTo implements server.Copier.
func (f *Forwarder) CopyTo(ctx context.Context, replica, dir string, r io.Reader) error {
	c, _, err := f.locate(replica)
	if err != nil || c == nil {
		return locallyErr(err, func() error { return f.local.CopyTo(ctx, replica, dir, r) })
	}
	return c.CopyTo(ctx, replica, dir, r)
}

// Logs implements server.Logs. An unreachable node yields no entries.
func (f *Forwarder) Logs(ctx context.Context, replica string, since time.Time, tail int, follow bool) iter.Seq2[logs.Entry, error] {
	c, r, err := f.locate(replica)
	if err == nil && c == nil {
		return f.local.Logs(ctx, replica, since, tail, follow)
	}
	return func(yield func(logs.Entry, error) bool) {
		if err != nil {
			return
		}
		for line, err := range c.Logs(ctx, r.App, api.LogsRequest{Replicas: []string{replica}, Since: since, Tail: tail, Follow: follow}) {
			if errors.Is(err, holdfast.ErrUnavailable) {
				return
			}
			if !yield(logs.Entry{Time: line.Time, Stream: line.Stream, Partial: line.Partial, Text: line.Text}, err) || err != nil {
				return
			}
		}
	}
}

// Gather returns own, followed by the result of ask for each other live node that responds. If f is
// nil it returns own.
func Gather[T any](ctx context.Context, f *Forwarder, own []T, ask func(*api.Client) ([]T, error)) ([]T, error) {
	if f == nil || f.dial == nil {
		return own, nil
	}
	snap := f.state.Snapshot()
	for node := range snap.Nodes.All("") {
		if node == f.node || snap.NodeStatus(node).Dead() {
			continue
		}
		if theirs, err := ask(f.Client(node)); err == nil {
			own = append(own, theirs...)
		}
	}
	return own, ctx.Err()
}

// RouteLoads extends own, which returns this node's route counters, to all nodes that respond.
func (f *Forwarder) RouteLoads(own func(context.Context) ([]api.RouteUsage, error)) func(context.Context) ([]api.RouteUsage, error) {
	return func(ctx context.Context) ([]api.RouteUsage, error) {
		all, err := own(ctx)
		if err != nil {
			return all, err
		}
		return Gather(ctx, f, all, func(c *api.Client) ([]api.RouteUsage, error) {
			for theirs, err := range c.RouteStats(ctx, "", "", time.Second, 1) {
				return theirs.Routes, err
			}
			return nil, nil
		})
	}
}
