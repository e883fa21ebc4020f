package sessionproc

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/monitor/warnings"
	"github.com/holdfast/holdfast/internal/server/forward"
	"github.com/holdfast/holdfast/internal/session/host"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Manager is the agent's handle on the session store's process.
type Manager struct {
	Config   Config
	NodeID   string
	State    *store.Store
	IsMember func() bool // reports whether this node is a member
}

// problemsTimeout bounds how long a busy or starting session store may delay Problems.
const problemsTimeout = 300 * time.Millisecond

// Child describes how the agent starts and replaces the session store's process.
func (cfg Config) Child() subprocess.Child {
	return subprocess.Child{
		Version: cfg.Version,
		Name:    "session-store", Client: subprocess.UnixClient(cfg.AdminSocket()), LogFile: cfg.logFile(), Log: cfg.Log,
		Args:           []string{"session-store", "--data", cfg.DataDir, "--run", cfg.RunDir},
		CgroupParent:   cfg.CgroupParent,
		HandoverSocket: cfg.handoverSocket(),
	}
}

// Yield makes this node's session store transfer its Raft leaderships if it depends on the Relay.
// Errors are ignored: a store that is not running leads nothing, and one that does not respond loses
// its leaderships a second later.
func (cfg Config) Yield() {
	resp, err := subprocess.UnixClient(cfg.AdminSocket()).Post("http://session"+yieldPath, "", nil)
	if err == nil {
		resp.Body.Close()
	}
}

// Needed reports whether any keyspace needs the session store.
func Needed(snap *store.Snapshot) bool {
	for key := range snap.Keyspaces.All("") {
		if snap.Stored(key) {
			return true
		}
	}
	return false
}

// Ensure starts the session store if it is Needed, and stops it otherwise.
func (m Manager) Ensure(ctx context.Context) (pid int, err error) {
	c := m.Config.Child()
	if Needed(m.State.Snapshot()) {
		return c.Ensure(ctx)
	}
	_, pid, err = c.Query(ctx)
	if err != nil {
		return 0, nil //nolint:nilerr // it does not run
	}
	return 0, pidfd.Terminate(ctx, pid)
}

// listLocal returns the keyspaces of this node's session store.
func (m Manager) listLocal(ctx context.Context) ([]holdfast.SessionStatus, error) {
	return query[holdfast.SessionStatus](ctx, m, spacesPath)
}

// query returns a list from this node's session store, which is empty if no store is needed.
func query[T any](ctx context.Context, m Manager, path string) ([]T, error) {
	if !Needed(m.State.Snapshot()) {
		return nil, nil
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://session"+path, nil)
	if err != nil {
		return nil, fmt.Errorf("create request: %w", err)
	}
	resp, err := subprocess.UnixClient(m.Config.AdminSocket()).Do(req)
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "query the session store: %w", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		why, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10))
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "%s", bytes.TrimSpace(why))
	}
	var out []T
	if err := json.NewDecoder(resp.Body).Decode(&out); err != nil {
		return nil, errors.Join(holdfast.ErrUnavailable, fmt.Errorf("query the session store: %w", err))
	}
	return out, nil
}

// List returns the keyspaces of this node's session store or, if it has none, of another node's. It
// returns ErrUnavailable on a worker, which may not call other nodes, and if no node with replicas
// responds.
func (m Manager) List(ctx context.Context, forwarder *forward.Forwarder) ([]holdfast.SessionStatus, error) {
	snap := m.State.Snapshot()
	alone := !forwarder.Enabled() || !Needed(snap)
	if !alone && !m.IsMember() {
		var names []string
		for _, host := range snap.SessionHosts() {
			names = append(names, snap.NodeName(host))
		}
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "this node is a worker and cannot list sessions; run the command on a member: %s", strings.Join(names, ", "))
	}
	own, err := m.listLocal(ctx)
	if err == nil && len(own) > 0 || alone {
		return own, err
	}
	for _, host := range snap.SessionHosts() {
		if host == m.NodeID {
			continue
		}
		if snap.NodeStatus(host).Dead() {
			err = errors.Join(err, holdfast.Errorf(holdfast.ErrUnavailable, "list sessions on node %s: the node is dead", snap.NodeName(host)))
			continue
		}
		others, failed := forwarder.Client(host).Sessions(ctx)
		if failed != nil {
			err = errors.Join(err, holdfast.Errorf(holdfast.ErrUnavailable, "list sessions on node %s: %w", snap.NodeName(host), failed))
		} else if len(others) > 0 {
			return others, nil
		}
	}
	return own, err
}

// CaughtUp reports whether each of the node's keyspaces has a leader, and counts on the node as a voter.
func (m Manager) CaughtUp(ctx context.Context) bool {
	spaces, err := m.listLocal(ctx)
	return err == nil && !slices.ContainsFunc(spaces, func(s holdfast.SessionStatus) bool { return s.Leader == "" || slices.Contains(s.Lagging, m.NodeID) })
}

// Problems lists the services whose sessions have reached 90% of a limit.
func (m Manager) Problems(ctx context.Context, forwarder *forward.Forwarder) (all []api.Problem) {
	ctx, cancel := context.WithTimeout(ctx, problemsTimeout)
	defer cancel()
	spaces, err := m.List(ctx, forwarder)
	if err != nil {
		return nil // List reports the error to its own callers
	}
	snap := m.State.Snapshot()
	for _, s := range spaces {
		want := snap.SessionsOf(store.ServiceKey(s.App, s.Service))
		if want == nil {
			continue
		}
		limits := host.Limits(snap, s.App, want)
		for _, l := range []struct {
			key         string
			used, limit int64
		}{{"max_keys", s.Keys, limits.Keys}, {"max_bytes", s.Bytes, limits.Bytes}} {
			if l.limit <= 0 || 10*l.used < 9*l.limit {
				continue
			}
			p := api.Problem{
				App: s.App, Service: s.Service, Served: l.used < l.limit, What: fmt.Sprintf("its sessions use %d %% of their %s", 100*l.used/l.limit, l.key),
				Advice: "raise sessions." + l.key + " under x-holdfast, or shorten their ttl",
			}
			if p.Served {
				p.What += ": at 100 % new ones are refused"
			} else {
				p.What += ": new ones are refused"
			}
			all = append(all, p)
		}
	}
	return all
}

// WarnOfRelays keeps a warning in set while this node's store cannot reach another's port, until ctx is done.
func (m Manager) WarnOfRelays(ctx context.Context, set *warnings.Set) {
	for pause.For(ctx, pause.Aligned(relayedAfter/2)) == nil {
		nodes, _ := query[string](ctx, m, relayedPath) // a store that is down is the watchdog's concern
		snap, ports := m.State.Snapshot(), []string{}
		for _, id := range nodes {
			if n, ok := snap.Nodes.Get(id); ok && !snap.NodeStatus(id).Dead() {
				ports = append(ports, fmt.Sprintf("%d of node %s", int(n.Port)+cluster.SessionPortOffset, n.Name))
			}
		}
		if slices.Sort(ports); len(ports) == 0 {
			set.Delete(relayedPath)
			continue
		}
		set.Store(relayedPath, api.Problem{
			What:   "the session store cannot reach TCP port " + strings.Join(ports, ", ") + ": sessions there are slower, and fail while the agent is down",
			Advice: "allow that port between the nodes, and finish any upgrade; session.log there shows if another program has the port", Served: true,
		})
	}
}
