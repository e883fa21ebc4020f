package api

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"syscall"
)

// Replicas lists replicas. An empty app or service means all. With ended it includes replicas that have exited.
func (c *Client) Replicas(ctx context.Context, app, service string, ended bool) ([]ReplicaView, error) {
	q := values("app", app, "service", service, "ended", flag(ended))
	return get[[]ReplicaView](ctx, c, call{method: http.MethodGet, path: apiPath("replicas"), query: q})
}

// Replica returns one replica, or ErrNotFound.
func (c *Client) Replica(ctx context.Context, id string) (ReplicaView, error) {
	return get[ReplicaView](ctx, c, call{method: http.MethodGet, path: apiPath("replicas", id)})
}

// DiskUsage measures a replica's disk use by walking its writable layer. It returns ErrNotFound if the replica has no
// container, and ErrUnsupported for runc, crun and Kubernetes.
func (c *Client) DiskUsage(ctx context.Context, id string) (DiskUsage, error) {
	return get[DiskUsage](ctx, c, call{method: http.MethodGet, path: apiPath("replicas", id, "disk")})
}

// Signal sends sig to a replica's main process.
func (c *Client) Signal(ctx context.Context, id string, sig syscall.Signal) error {
	return c.send(ctx, call{method: http.MethodPost, path: apiPath("replicas", id, "signal"), json: map[string]int{"signal": int(sig)}})
}

// CopyFrom returns a file or directory of a replica as a tar stream. The caller closes it.
func (c *Client) CopyFrom(ctx context.Context, id, path string) (io.ReadCloser, error) {
	return c.download(ctx, call{method: http.MethodGet, path: apiPath("replicas", id, "files"), query: values("path", path)})
}

// CopyTo unpacks the tar r into directory dir of a replica.
func (c *Client) CopyTo(ctx context.Context, id, dir string, r io.Reader) error {
	resp, err := c.do(ctx, call{
		method: http.MethodPut, path: apiPath("replicas", id, "files"),
		query: values("path", dir), raw: r, rawType: ContentTypeTar,
	})
	if err != nil {
		return err
	}
	return resp.Body.Close()
}

// Exec starts a process in a replica's container. The context applies only to the start. The caller closes the result.
func (c *Client) Exec(ctx context.Context, id string, spec ExecSpec) (Exec, error) {
	conn, r, err := c.upgrade(ctx, call{method: http.MethodPost, path: apiPath("replicas", id, "exec"), json: spec}, Protocol)
	if err != nil {
		return nil, err
	}
	return newRemoteExec(conn, r, spec.TTY), nil
}

// ExecDetached starts a process in a replica's container and discards its output. It does not wait for the process.
func (c *Client) ExecDetached(ctx context.Context, id string, spec ExecSpec) error {
	return c.send(ctx, call{method: http.MethodPost, path: apiPath("replicas", id, "exec", "detached"), json: spec})
}

// Attach connects to a replica's standard streams; tty says whether the replica has a terminal. The context applies
// only to the start. The caller closes the result.
func (c *Client) Attach(ctx context.Context, id string, tty bool) (Exec, error) {
	conn, r, err := c.upgrade(ctx, call{method: http.MethodPost, path: apiPath("replicas", id, "attach")}, Protocol)
	if err != nil {
		return nil, err
	}
	return newRemoteExec(conn, r, tty), nil
}

// Forward connects to a TCP port inside a replica. The context applies only to connecting.
func (c *Client) Forward(ctx context.Context, id string, port uint16) (net.Conn, error) {
	q := values("port", strconv.Itoa(int(port)))
	conn, r, err := c.upgrade(ctx, call{method: http.MethodPost, path: apiPath("replicas", id, "forward"), query: q}, ForwardProtocol)
	if err != nil {
		return nil, err
	}
	return bufferedConn{conn, r}, nil
}

// upgrade sends k on a new connection, and returns the connection once the server has switched to protocol.
func (c *Client) upgrade(ctx context.Context, k call, protocol string) (net.Conn, *bufio.Reader, error) {
	req, err := k.request(ctx)
	if err != nil {
		return nil, nil, err
	}
	req.Header.Set("Connection", "Upgrade")
	req.Header.Set("Upgrade", protocol)
	conn, err := c.dial(ctx)
	if err != nil {
		return nil, nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	r, err := switchProtocol(conn, req)
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		_ = conn.Close()
		return nil, nil, err
	}
	return conn, r, nil
}

func switchProtocol(conn net.Conn, req *http.Request) (*bufio.Reader, error) {
	if err := req.Write(conn); err != nil {
		return nil, transportError(err)
	}
	r := bufio.NewReader(conn)
	resp, err := http.ReadResponse(r, req)
	if err != nil {
		return nil, transportError(err)
	}
	if resp.StatusCode == http.StatusSwitchingProtocols {
		return r, nil
	}
	if resp.StatusCode < 400 {
		resp.Body.Close()
		return nil, fmt.Errorf("the agent returned %s instead of switching to %s", resp.Status, req.Header.Get("Upgrade"))
	}
	return nil, readError(resp)
}
