package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strconv"

	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/sys/handover"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// A gateway or a session store of another build is not ended: the new one takes its sockets and connections over. Two
// gateways are there for a while, and each answers at a name of its own; the names that others know lead to the one that serves.
// Of session stores one can have the files: the new one waits with its clients until the former has ended.

// tempName is path for this process alone, while it becomes the one at path.
func tempName(path string) string { return path + "." + strconv.Itoa(os.Getpid()) }

// ListenInPlace makes a socket that answers at path from one moment to the next, whoever answered there.
func ListenInPlace(path string) (net.Listener, error) {
	l, err := server.Listen(tempName(path))
	if err != nil {
		return nil, err
	}
	if err := os.Rename(tempName(path), path); err != nil {
		l.Close()
		return nil, fmt.Errorf("put socket in place: %w", err)
	}
	return l, nil
}

// AwaitSuccessor has handOver leave all to the first process that asks at path and becomes ready, of which there may be one at a
// time. It returns when that is done, or ctx ended.
func AwaitSuccessor(ctx context.Context, path string, handOver func(*handover.Conn) error, log *slog.Logger) error {
	own := tempName(path)
	if err := os.Remove(own); err != nil && !os.IsNotExist(err) {
		return fmt.Errorf("remove old socket: %w", err)
	}
	l, err := net.ListenUnix("unixpacket", &net.UnixAddr{Name: own, Net: "unixpacket"})
	if err != nil {
		return fmt.Errorf("listen for the next process: %w", err)
	}
	defer context.AfterFunc(ctx, func() { l.Close() })()
	defer l.Close()
	if err := os.Chmod(own, 0o600); err != nil {
		return fmt.Errorf("restrict socket: %w", err)
	}
	if err := os.Rename(own, path); err != nil {
		return fmt.Errorf("put socket in place: %w", err)
	}
	for {
		conn, err := pause.Accept(ctx, func() (*handover.Conn, error) { return handover.Accept(l) })
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return fmt.Errorf("wait for the next process: %w", err)
		}
		if err := handOver(conn); err != nil {
			log.Warn("hand over to the next process", "err", err)
			continue
		}
		return nil
	}
}
