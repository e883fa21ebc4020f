package sessionproc

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/session/host"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Relay carries the streams between session stores through their agents. A store asks its own agent
// for a stream (the outbound socket), and the other node's agent passes it to the store there (the
// inbound socket).
//
// The relay runs for the agent's whole life. Without it the store is cut off, and the other
// replicas elect new leaders after a second, so the agent calls Yield before it stops the relay.
type Relay struct {
	Config  Config
	Cluster *membership.Membership
}

// serveConns calls serve for each connection of l and then closes it, until ctx is done.
func serveConns(ctx context.Context, l net.Listener, serve func(net.Conn)) error {
	defer l.Close() // a connection may arrive after ctx is done and before the function below has run
	defer context.AfterFunc(ctx, func() { l.Close() })()
	for {
		conn, err := pause.Accept(ctx, l.Accept)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("accept on %s: %w", l.Addr(), err)
		}
		go func() {
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			serve(conn)
		}()
	}
}

// headerTimeout bounds how long the first line of a stream may take.
const headerTimeout = 5 * time.Second

// readHeader reads the first line of a stream, and nothing beyond it.
func readHeader(conn net.Conn) (string, error) {
	conn.SetReadDeadline(time.Now().Add(headerTimeout)) //nolint:errcheck // the read reports errors
	defer conn.SetReadDeadline(time.Time{})             //nolint:errcheck // as above
	in := bufio.NewReaderSize(oneByOne{conn}, 16)
	line, err := in.ReadString('\n')
	if err != nil {
		return "", fmt.Errorf("read stream header: %w", err)
	}
	return strings.TrimSuffix(line, "\n"), nil
}

// oneByOne keeps a buffered reader from reading ahead.
type oneByOne struct{ io.Reader }

func (r oneByOne) Read(p []byte) (int, error) { return r.Reader.Read(p[:min(1, len(p))]) }

// serveInbound serves a stream that the agent relays from another node.
func serveInbound(h *host.Host, conn net.Conn) error {
	switch stream, err := readHeader(conn); {
	case err != nil:
		return err
	case stream == host.PeerStream:
		return h.ServePeer(conn)
	case stream == host.ClientStream:
		return h.ServeClient(conn)
	default:
		return holdfast.Errorf(holdfast.ErrInvalid, "unknown stream %q", stream)
	}
}

// dialSessions opens a stream to another node's session store, through the agent.
func (cfg Config) dialSessions(ctx context.Context, node, stream string) (net.Conn, error) {
	return dialUnix(ctx, cfg.OutboundSocket(), node+" "+stream)
}

func dialUnix(ctx context.Context, socket, line string) (net.Conn, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
	if err != nil {
		return nil, err
	}
	if _, err := io.WriteString(conn, line+"\n"); err != nil {
		conn.Close()
		return nil, fmt.Errorf("write stream header: %w", err)
	}
	return conn, nil
}

// ServeOutbound relays this node's session store to those of other nodes, until ctx is done.
func (r Relay) ServeOutbound(ctx context.Context, l net.Listener) error {
	return serveConns(ctx, l, func(conn net.Conn) {
		if err := r.proxyOut(ctx, conn); err != nil && ctx.Err() == nil {
			r.Config.Log.Debug("relay a session store stream to another node", "err", err)
		}
	})
}

func (r Relay) proxyOut(ctx context.Context, conn net.Conn) error {
	line, err := readHeader(conn)
	if err != nil {
		return err
	}
	node, stream, _ := strings.Cut(line, " ")
	if stream != host.PeerStream && stream != host.ClientStream {
		return holdfast.Errorf(holdfast.ErrInvalid, "no stream %q to node %q", stream, node)
	}
	there, err := r.Cluster.Dialer().Dial(ctx, node, stream)
	if err != nil {
		return err
	}
	host.Join(conn, there)
	return nil
}

// ServePeer relays Raft traffic to this node's store. The peer must be a member, or a demoted node
// that still has a replica.
func (r Relay) ServePeer(ctx context.Context, conn *cluster.Conn) {
	state := r.Cluster.State()
	if r.Cluster.IsMember(conn.Peer) || conn.Peer.Kind == cluster.NodeKind && state != nil && state.Snapshot().HasSessionReplica(conn.Peer.ID) {
		r.proxyIn(ctx, conn, host.PeerStream)
	}
}

// ServeClient relays clients from a node without session data to this node's store.
func (r Relay) ServeClient(ctx context.Context, conn *cluster.Conn) {
	if conn.Peer.Kind == cluster.NodeKind {
		r.proxyIn(ctx, conn, host.ClientStream)
	}
}

func (r Relay) proxyIn(ctx context.Context, conn *cluster.Conn, stream string) {
	here, err := dialUnix(ctx, r.Config.inboundSocket(), stream)
	if err != nil {
		r.Config.Log.Debug("relay a stream to the session store", "peer", conn.Peer.String(), "err", err)
		return
	}
	defer context.AfterFunc(ctx, func() { here.Close() })()
	host.Join(conn, here)
}
