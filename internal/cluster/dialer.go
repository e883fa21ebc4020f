package cluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Dialer connects to nodes by ID and verifies their identity. It is safe for concurrent use.
type Dialer struct {
	Credentials *Credentials
	// Address returns a node's host:port.
	Address func(node string) (string, error)
}

const (
	// dialTimeout limits the TCP and TLS handshakes between nodes, and remoteDialTimeout those of users and of nodes that join,
	// which may be far away.
	dialTimeout       = 3 * time.Second
	remoteDialTimeout = handshakeTimeout
	// peerTimeout is how long a peer's kernel may be unresponsive before the connection is closed.
	// A machine that loses power sends no FIN or RST.
	peerTimeout = 3 * time.Second
)

// Dial opens a stream to the named handler on a node. It returns ErrUnavailable if the node is
// unreachable, and ErrInvalid if the server has another identity.
func (d *Dialer) Dial(ctx context.Context, node, stream string) (net.Conn, error) {
	addr, err := d.Address(node)
	if err != nil {
		return nil, err
	}
	return dial(ctx, dialTimeout, addr, d.Credentials.client(nodeName(node), streamPrefix+stream))
}

// DialWeb opens a connection for HTTP requests to a node.
func (d *Dialer) DialWeb(ctx context.Context, node string) (net.Conn, error) {
	addr, err := d.Address(node)
	if err != nil {
		return nil, err
	}
	return dial(ctx, dialTimeout, addr, d.Credentials.client(nodeName(node), webProtocol))
}

// Transport returns an HTTP transport that treats the URL's host as a node ID.
func (d *Dialer) Transport() *http.Transport {
	return &http.Transport{
		MaxIdleConnsPerHost: 4, IdleConnTimeout: time.Minute, ResponseHeaderTimeout: 0,
		DialTLSContext: func(ctx context.Context, _, hostPort string) (net.Conn, error) {
			node, _, err := net.SplitHostPort(hostPort)
			if err != nil {
				return nil, err
			}
			return d.DialWeb(ctx, node)
		},
	}
}

// DialAddress opens a connection for HTTP requests to any cluster node at addr. It is for callers
// that do not know the node's ID.
func DialAddress(ctx context.Context, c *Credentials, addr string) (net.Conn, error) {
	return dial(ctx, dialTimeout, addr, c.anyNode(addr))
}

// anyNode returns the configuration for HTTP requests to whichever node is at addr.
func (c *Credentials) anyNode(addr string) *tls.Config {
	config := c.client("", webProtocol)
	config.InsecureSkipVerify = true // only the name is unknown; the chain is verified below
	config.VerifyConnection = func(state tls.ConnectionState) error {
		_, err := state.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: c.pool})
		if err != nil {
			return err
		}
		id, err := IdentityOf(state.PeerCertificates[0])
		if err == nil && id.Kind != NodeKind {
			err = holdfast.Errorf(holdfast.ErrInvalid, "%s responded at %s, but is not a node", id, addr)
		}
		return err
	}
	return config
}

func (c *Credentials) client(name, protocol string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: name, RootCAs: c.pool, NextProtos: []string{protocol},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return c.certificate(), nil },
	}
}

func dial(ctx context.Context, timeout time.Duration, addr string, config *tls.Config) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	raw, err := connect(ctx, addr)
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "reach %s: %w", addr, withHint(err))
	}
	raw = closeOnDeadPeer(raw)
	if config.NextProtos[0] != webProtocol {
		if err := requireReader(raw); err != nil {
			raw.Close()
			return nil, holdfast.Errorf(holdfast.ErrUnavailable, "reach %s: %w", addr, err)
		}
	}
	return handshake(ctx, raw, addr, config)
}

func handshake(ctx context.Context, raw net.Conn, addr string, config *tls.Config) (net.Conn, error) {
	conn := tls.Client(raw, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, handshakeError(addr, err)
	}
	return conn, nil
}

// dialInterval is the time between parallel connection attempts.
const dialInterval = 250 * time.Millisecond

// connect starts overlapping attempts and returns the first result. The kernel retransmits a lost
// SYN only after 1 s and then 2 s more, which would delay reconnection after a network outage.
func connect(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type outcome struct {
		conn net.Conn
		err  error
	}
	outcomes := make(chan outcome)
	try := func() {
		conn, err := (&net.Dialer{KeepAliveConfig: Plain.KeepAliveConfig}).DialContext(ctx, "tcp", addr) // only ctx limits it
		select {
		case outcomes <- outcome{conn, err}:
		case <-ctx.Done(): // another attempt won
			if conn != nil {
				conn.Close()
			}
		}
	}
	ticker := time.NewTicker(dialInterval)
	defer ticker.Stop()
	for {
		go try()
		select {
		case o := <-outcomes:
			return o.conn, o.err
		case <-ticker.C:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// Plain is a TCP dialer with the timeout and socket options of Dialer. Its keepalives detect the dead peer of an idle connection.
var Plain = &net.Dialer{
	Timeout:         dialTimeout,
	KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: peerTimeout / 3, Interval: peerTimeout / 3, Count: 2},
}

// Listening creates listeners with the same socket options as Plain.
var Listening = &net.ListenConfig{KeepAliveConfig: Plain.KeepAliveConfig}

// withHint adds troubleshooting advice to a network error.
func withHint(err error) error {
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("nothing is listening at that address (is the agent running, and does the address match its --listen?): %w", err)
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return fmt.Errorf("no response (a firewall, a wrong address, or the machine is down): %w", err)
	}
	return err
}

// handshakeError assigns an error kind and an explanation to a TLS handshake error.
func handshakeError(addr string, err error) error {
	var invalid x509.CertificateInvalidError
	var unknown x509.UnknownAuthorityError
	var other x509.HostnameError
	switch {
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return holdfast.Errorf(holdfast.ErrInvalid, "the certificate of %s is valid from %s to %s, but the local time is %s: correct whichever clock is wrong: %w", addr,
			invalid.Cert.NotBefore.UTC().Format(time.RFC3339), invalid.Cert.NotAfter.UTC().Format(time.RFC3339), time.Now().UTC().Format(time.RFC3339), err)
	case errors.As(err, &unknown):
		return holdfast.Errorf(holdfast.ErrInvalid, "%s belongs to another cluster: %w", addr, err)
	case errors.As(err, &other):
		return holdfast.Errorf(holdfast.ErrInvalid, "a different node responded at %s: %w", addr, err)
	case holdfast.KindOf(err) != nil:
		return err
	case strings.Contains(err.Error(), "tls: "):
		return holdfast.Errorf(holdfast.ErrUnavailable, "%s refuses this node's certificate (removed from the cluster?): %w", addr, err)
	}
	return holdfast.Errorf(holdfast.ErrUnavailable, "connect to %s: %w", addr, err)
}
