package sessionproc

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/session/host"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Relay is the agent's fallback for stores that cannot connect directly: those of an older version
// during an upgrade, and those whose port a firewall blocks.
type Relay struct {
	Config  Config
	Cluster *membership.Membership
}

// serveConns calls serve for each connection of l and then closes it, until ctx is done.
func serveConns(ctx context.Context, l net.Listener, serve func(header string, conn net.Conn)) error {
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
			if header, err := readHeader(conn); err == nil {
				serve(header, conn)
			}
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

// Streams returns the handlers that pass streams from the cluster port to this node's store.
func (r Relay) Streams() map[string]func(context.Context, *cluster.Conn) {
	return streams(func(ctx context.Context, stream string, conn *cluster.Conn) {
		state := r.Cluster.State()
		if stream == host.PeerStream && !r.Cluster.IsMember(conn.Peer) && (state == nil || authorize(state.Snapshot(), conn.Peer, stream) != nil) {
			return
		}
		if here, err := net.Dial("unix", r.Config.inboundSocket()); err == nil { // else the peer redials
			defer context.AfterFunc(ctx, func() { here.Close() })() // a hung store must not hold up the agent
			fmt.Fprintln(here, stream)
			host.Join(conn, here)
		}
	})
}

// ServeOutbound dials for a store of an older version, until ctx is done. That store must answer its
// pending commands before it can hand their connections to its successor.
func (r Relay) ServeOutbound(ctx context.Context, l net.Listener) error {
	return serveConns(ctx, l, func(header string, conn net.Conn) {
		if node, stream, _ := strings.Cut(header, " "); stream == host.PeerStream || stream == host.ClientStream {
			if there, err := r.Cluster.Dialer().Dial(ctx, node, stream); err == nil { // else the store redials
				host.Join(conn, there)
			}
		}
	})
}
