package subprocess

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strconv"
	"time"

	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/sys/handover"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// ServeHTTP serves h on l until ctx is done.
func ServeHTTP(ctx context.Context, l net.Listener, h http.Handler) error {
	server := &http.Server{Handler: h, ReadHeaderTimeout: 10 * time.Second}
	stop := context.AfterFunc(ctx, func() { server.Close() })
	defer stop()
	if err := server.Serve(l); ctx.Err() == nil && !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve %s: %w", l.Addr(), err)
	}
	return nil
}

// UnixClient returns an HTTP client for a unix socket, with a timeout of 5 s.
func UnixClient(socket string) *http.Client {
	return &http.Client{Timeout: 5 * time.Second, Transport: UnixTransport(socket)}
}

// UnixTransport returns an HTTP transport that opens a new connection to a unix socket for each
// request.
func UnixTransport(socket string) *http.Transport {
	return &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", socket)
	}}
}

// tempName returns this process's private name for a socket that it will rename to path.
func tempName(path string) string { return path + "." + strconv.Itoa(os.Getpid()) }

// ListenInPlace listens on a unix socket that atomically replaces any other at path.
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

// AwaitSuccessor listens at path and calls handOver for each process that connects, one at a time.
// It returns after the first successful handover, or when ctx is done.
//
// This is how a new build of the gateway or session store takes over the sockets and connections of
// the old one. Two gateways overlap for a while, and the well-known socket names point to the one
// that serves. Only one session store can have the data files, so the new one holds its clients
// until the old one has exited.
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
