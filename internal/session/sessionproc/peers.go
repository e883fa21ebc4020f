package sessionproc

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/membership/sideport"
	"github.com/holdfast/holdfast/internal/session/host"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	// reviewEvery is how often the store rereads its credentials, and retries a port that it could not bind or reach.
	reviewEvery = time.Second
	// directTimeout is how long another store may take to accept a stream before its agent is tried.
	directTimeout = time.Second
)

// peers connects the session store to those of other nodes, over mutual TLS with the node's certificate. It reads only files and
// the last known state, so it works while the agent is down.
type peers struct {
	cfg   Config
	state host.State
	serve func(stream string, conn net.Conn)

	port      sideport.Port
	fallbacks sync.Map // *fallback by node ID
	inbound   sync.Map // stream name by *cluster.Conn
}

// fallback records that a node's agent is reachable and its store's port is not.
type fallback struct {
	since time.Time
	cause error
	life  context.Context
}

// authorize decides whether the holder of a valid certificate may open a stream. Any admitted node may relay clients, which still
// need their password. Raft is for the nodes that take part in groups.
func authorize(snap *store.Snapshot, id cluster.Identity, stream string) error {
	if id.Kind != cluster.NodeKind || stream != host.ClientStream && !host.TakesPart(snap, id.ID) {
		return holdfast.Errorf(holdfast.ErrInvalid, "%s may not open stream %s", id, stream)
	}
	principal, _ := snap.Principals.Get(id.Key())
	return cluster.Admitted(principal, id)
}

// run keeps the port open and disconnects peers that have lost their access, until ctx is done.
func (p *peers) run(ctx context.Context) {
	defer p.port.Close()
	var refreshed time.Time
	for reported := ""; ctx.Err() == nil; {
		if time.Since(refreshed) >= reviewEvery {
			refreshed = time.Now()
			err := p.refresh(ctx)
			if err != nil && err.Error() != reported {
				p.cfg.Log.Warn("listen for other session stores", "err", err)
			}
			reported = fmt.Sprint(err)
		}
		snap := p.state.Snapshot()
		for key, stream := range p.inbound.Range {
			if conn := key.(*cluster.Conn); authorize(snap, conn.Peer, stream.(string)) != nil {
				conn.Close()
			}
		}
		waiting, cancel := context.WithDeadline(ctx, refreshed.Add(reviewEvery))
		if _, err := p.state.Wait(waiting, snap.Revision); err != nil {
			<-waiting.Done()
		}
		cancel()
	}
}

func (p *peers) refresh(ctx context.Context) error {
	return p.port.Refresh(ctx, sideport.Config{
		DataDir: p.cfg.DataDir, ListenFile: p.cfg.ListenFile(), Offset: cluster.SessionPortOffset,
		Log: p.cfg.Log, Streams: streams(p.accept),
		Admit: func(id cluster.Identity) error { return authorize(p.state.Snapshot(), id, host.ClientStream) },
	})
}

// streams returns the handlers of a cluster.Listener that pass both kinds of stream to serve.
func streams(serve func(ctx context.Context, stream string, conn *cluster.Conn)) map[string]func(context.Context, *cluster.Conn) {
	return map[string]func(context.Context, *cluster.Conn){
		host.PeerStream:   func(ctx context.Context, conn *cluster.Conn) { serve(ctx, host.PeerStream, conn) },
		host.ClientStream: func(ctx context.Context, conn *cluster.Conn) { serve(ctx, host.ClientStream, conn) },
	}
}

func (p *peers) accept(_ context.Context, stream string, conn *cluster.Conn) {
	p.inbound.Store(conn, stream) // before the check, so that run sees any later change
	defer p.inbound.Delete(conn)
	if authorize(p.state.Snapshot(), conn.Peer, stream) == nil {
		p.serve(stream, conn)
	}
}

// dial opens a stream to another node's store, through that node's agent if the store's port is unreachable.
func (p *peers) dial(ctx context.Context, node, stream string) (conn net.Conn, err error) {
	e := p.port.Endpoint()
	if e == nil {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "the session store has no credentials")
	}
	if f, ok := p.fallbacks.Load(node); ok {
		err = f.(*fallback).cause
	}
	if !errors.Is(err, context.DeadlineExceeded) { // behind a firewall, every client would wait for the timeout
		if conn, err = p.dialStore(ctx, e, node, stream); err == nil {
			return sideport.CloseWith(e.Life, conn), nil
		}
	}
	conn, failed := p.dialPort(ctx, e, node, stream, 0)
	if failed != nil {
		return nil, errors.Join(err, failed)
	}
	if f := p.fallBack(e, node, err); stream == host.PeerStream {
		return sideport.CloseWith(f.life, conn), nil // Raft then reconnects directly; a client would see an error
	}
	return sideport.CloseWith(e.Life, conn), nil
}

func (p *peers) dialStore(ctx context.Context, e *sideport.Endpoint, node, stream string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, directTimeout)
	defer cancel()
	return p.dialPort(ctx, e, node, stream, cluster.SessionPortOffset)
}

// dialPort dials the port at offset from a node's cluster port.
func (p *peers) dialPort(ctx context.Context, e *sideport.Endpoint, node, stream string, offset int) (net.Conn, error) {
	snap := p.state.Snapshot()
	n, ok := snap.Nodes.Get(node)
	if !ok || !host.TakesPart(snap, node) {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "node %s stores no sessions", node)
	}
	return e.Dial(ctx, n, offset, stream)
}

// fallBack returns the fallback for node, which lasts until its store's port responds or is no longer needed.
func (p *peers) fallBack(e *sideport.Endpoint, node string, cause error) *fallback {
	life, end := context.WithCancel(e.Life)
	f, known := p.fallbacks.LoadOrStore(node, &fallback{time.Now(), cause, life})
	if known {
		end()
		return f.(*fallback)
	}
	go func() {
		defer end()
		defer p.fallbacks.Delete(node)
		for {
			conn, err := p.dialStore(life, e, node, host.ClientStream)
			if err == nil {
				conn.Close()
			}
			if err == nil || errors.Is(err, holdfast.ErrNotFound) || pause.For(life, reviewEvery) != nil {
				return
			}
		}
	}()
	return f.(*fallback)
}

// relayed returns the IDs of the nodes that have been reachable only through their agents for some time.
func (p *peers) relayed(atLeast time.Duration) (nodes []string) {
	for node, f := range p.fallbacks.Range {
		if time.Since(f.(*fallback).since) >= atLeast {
			nodes = append(nodes, node.(string))
		}
	}
	return nodes
}
