// Package sideport gives a helper process a mutual TLS port of its own, beside the agent's cluster port and with the node's
// certificate. It reads only files, so it works while the agent is down.
package sideport

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"net"
	"os"
	"strconv"
	"sync/atomic"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures a Port.
type Config struct {
	DataDir    string // the agent's
	ListenFile string // has the agent's --listen
	Offset     int    // from the cluster port

	// These are as in cluster.Listener.
	Admit   func(cluster.Identity) error
	Streams map[string]func(context.Context, *cluster.Conn)
	Log     *slog.Logger
}

// Port is a port that follows the node's credentials and address. The zero value is closed. Only Endpoint is safe for concurrent use.
type Port struct {
	endpoint atomic.Pointer[Endpoint]
}

// Endpoint is the port under one key, set of CAs and address.
type Endpoint struct {
	cluster.Listener
	Life context.Context // all its streams must end with it

	address string
	port    net.Listener
	end     context.CancelFunc
}

// Endpoint returns the current endpoint, or nil without credentials.
func (p *Port) Endpoint() *Endpoint { return p.endpoint.Load() }

// Close ends the current endpoint.
func (p *Port) Close() {
	if e := p.endpoint.Swap(nil); e != nil {
		if e.end(); e.port != nil {
			e.port.Close() // now, so that a successor can bind it
		}
	}
}

// Refresh applies the credentials and the address that the agent has last written, and serves the port until ctx is done. Call it
// periodically, also after an error.
func (p *Port) Refresh(ctx context.Context, cfg Config) error {
	creds, err := cluster.ReadCredentials(membership.Config{DataDir: cfg.DataDir}.ClusterDir())
	if errors.Is(err, holdfast.ErrNotFound) { // the node has left its cluster
		p.Close()
	}
	if err != nil {
		return err
	}
	address, err := os.ReadFile(cfg.ListenFile)
	if err != nil {
		return err
	}
	e := p.Endpoint()
	if e == nil || e.address != string(address) || !e.Credentials.Follow(creds) {
		p.Close()
		e = &Endpoint{address: string(address), Listener: cluster.Listener{Credentials: creds, Admit: cfg.Admit, Streams: cfg.Streams, Log: cfg.Log}}
		e.Life, e.end = context.WithCancel(ctx)
		p.endpoint.Store(e)
	}
	if e.port != nil || e.address == "off" {
		return nil
	}
	ip, port, _ := net.SplitHostPort(e.address)
	number, err := strconv.Atoi(port)
	if err != nil || number+cfg.Offset > math.MaxUint16 {
		return holdfast.Errorf(holdfast.ErrInvalid, "--listen %s leaves no port for this process: choose a lower one", e.address)
	}
	if e.port, err = cluster.Listening.Listen(ctx, "tcp", net.JoinHostPort(ip, strconv.Itoa(number+cfg.Offset))); err != nil {
		return err
	}
	go e.Serve(e.Life, e.port) //nolint:errcheck // it retries until the port is closed
	return nil
}

// Dial opens a stream to the port at offset from a node's cluster port.
func (e *Endpoint) Dial(ctx context.Context, n *holdfast.Node, offset int, stream string) (net.Conn, error) {
	address := net.JoinHostPort(n.Address.String(), strconv.Itoa(int(n.Port)+offset))
	dialer := cluster.Dialer{Credentials: e.Credentials, Address: func(string) (string, error) { return address, nil }}
	return dialer.Dial(ctx, n.ID, stream)
}

// CloseWith returns a connection that closes when ctx is done.
func CloseWith(ctx context.Context, conn net.Conn) net.Conn {
	return &scopedConn{conn, context.AfterFunc(ctx, func() { conn.Close() })}
}

type scopedConn struct {
	net.Conn
	stop func() bool
}

func (c *scopedConn) Close() error {
	c.stop()
	return c.Conn.Close()
}

// Fits lets a caller write without a goroutine.
func (c *scopedConn) Fits(n int) bool { return cluster.Fits(c.Conn, n) }
