package daemon

import (
	"context"
	"errors"
	"io"
	"iter"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/agent"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/internal/store"
)

// Forwarder is what can be done with a replica on whichever node it runs: here by the agent, elsewhere by that node's
// API. It is for this node's own users; other nodes' requests are for replicas of this one, or nobody's.
type Forwarder struct {
	*agent.Agent
	state *store.Store
	node  string
	dial  func(ctx context.Context, node string) (net.Conn, error) // to a node's API; nil on a node that is alone

	mu      sync.Mutex
	clients map[string]*api.Client // by node
}

func (d *process) everywhere() *Forwarder {
	e := &Forwarder{Agent: d.agent, state: d.state, node: d.node.ID, clients: map[string]*api.Client{}}
	if d.peerTransport != nil {
		e.dial = d.cluster.dialer.DialWeb
	}
	return e
}

// locate returns the client of the node that a replica is on, or nil: it is on this one, or nowhere.
func (e *Forwarder) locate(replica string) (*api.Client, *holdfast.Replica, error) {
	snap := e.state.Snapshot()
	r, ok := snap.Replicas.Get(replica)
	if !ok || r.Node == e.node || e.dial == nil {
		return nil, nil, nil
	}
	if snap.Standing(r.Node).Dead() {
		return nil, nil, holdfast.Errorf(holdfast.ErrUnavailable, "replica %s is on node %s, which counts as dead", replica, snap.NodeName(r.Node))
	}
	return e.Client(r.Node), r, nil
}

// Remote is client where e may be nil, or alone: then ErrUnavailable.
func (e *Forwarder) Remote(node string) (*api.Client, error) {
	if e == nil || e.dial == nil {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "node %s cannot be reached from here", node)
	}
	return e.Client(node), nil
}

// Client returns the client of another node's API.
func (e *Forwarder) Client(node string) *api.Client {
	e.mu.Lock()
	defer e.mu.Unlock()
	c := e.clients[node]
	if c == nil {
		name := e.state.Snapshot().NodeName(node)
		c = api.NewClient("node "+name, func(ctx context.Context) (net.Conn, error) { return e.dial(ctx, node) })
		e.clients[node] = c
	}
	return c
}

// Exec implements server.Processes.
func (e *Forwarder) Exec(ctx context.Context, replica string, spec container.ExecSpec) (container.Exec, error) {
	c, _, err := e.locate(replica)
	if err != nil || c == nil {
		return Locally(err, func() (container.Exec, error) { return e.Agent.Exec(ctx, replica, spec) })
	}
	return c.Exec(ctx, replica, api.ExecSpec(spec))
}

// Locally is what this node's own agent does, unless there is an error already.
func Locally[T any](err error, do func() (T, error)) (out T, _ error) {
	if err != nil {
		return out, err
	}
	return do()
}

// Attach implements server.Processes.
func (e *Forwarder) Attach(ctx context.Context, replica string) (container.Exec, error) {
	c, r, err := e.locate(replica)
	if err != nil || c == nil {
		return Locally(err, func() (container.Exec, error) { return e.Agent.Attach(ctx, replica) })
	}
	rel, ok := e.state.Snapshot().ReleaseOfReplica(r)
	return c.Attach(ctx, replica, ok && rel.Spec.Process.TTY)
}

// Signal implements server.Processes.
func (e *Forwarder) Signal(ctx context.Context, replica string, sig syscall.Signal) error {
	c, _, err := e.locate(replica)
	if err != nil || c == nil {
		return locallyErr(err, func() error { return e.Agent.Signal(ctx, replica, sig) })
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
func (e *Forwarder) Stats(ctx context.Context, replica string) (container.Stats, error) {
	c, r, err := e.locate(replica)
	if err != nil || c == nil {
		return Locally(err, func() (container.Stats, error) { return e.Agent.Stats(ctx, replica) })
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
	return container.Stats{}, holdfast.Errorf(holdfast.ErrNotFound, "node %s has no reading of replica %s", r.Node, replica)
}

// Dial implements server.Processes.
func (e *Forwarder) Dial(ctx context.Context, replica string, port uint16) (net.Conn, error) {
	c, _, err := e.locate(replica)
	if err != nil || c == nil {
		return Locally(err, func() (net.Conn, error) { return e.Agent.Dial(ctx, replica, port) })
	}
	return c.Forward(ctx, replica, port)
}

// CopyFrom implements server.Copier.
func (e *Forwarder) CopyFrom(ctx context.Context, replica, path string, w io.Writer) error {
	c, _, err := e.locate(replica)
	if err != nil || c == nil {
		return locallyErr(err, func() error { return e.Agent.CopyFrom(ctx, replica, path, w) })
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
func (e *Forwarder) CopyTo(ctx context.Context, replica, dir string, r io.Reader) error {
	c, _, err := e.locate(replica)
	if err != nil || c == nil {
		return locallyErr(err, func() error { return e.Agent.CopyTo(ctx, replica, dir, r) })
	}
	return c.CopyTo(ctx, replica, dir, r)
}

// Logs implements server.Logs. A node that can't be reached has nothing to tell.
func (e *Forwarder) Logs(ctx context.Context, replica string, since time.Time, tail int, follow bool) iter.Seq2[logs.Entry, error] {
	c, r, err := e.locate(replica)
	if err == nil && c == nil {
		return e.Agent.Logs(ctx, replica, since, tail, follow)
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

// Gather returns own, what this node tells, and what each other one that answers tells to ask. e may be nil: then nobody is asked.
func Gather[T any](ctx context.Context, e *Forwarder, own []T, ask func(*api.Client) ([]T, error)) ([]T, error) {
	if e == nil || e.dial == nil {
		return own, nil
	}
	snap := e.state.Snapshot()
	for node := range snap.Nodes.All("") {
		if node == e.node || snap.Standing(node).Dead() {
			continue
		}
		if theirs, err := ask(e.Client(node)); err == nil {
			own = append(own, theirs...)
		}
	}
	return own, ctx.Err()
}
