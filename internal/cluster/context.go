package cluster

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Context holds everything a user needs to reach a cluster, in one file. It includes the private
// key, so anyone with the file can act as the user.
type Context struct {
	Cluster     string            `json:"cluster"`
	User        string            `json:"user"`
	Nodes       map[string]string `json:"nodes"` // HOST:PORT by node ID
	Root        string            `json:"root"`  // cluster CA certificate, PEM
	Certificate string            `json:"certificate"`
	Key         string            `json:"key"`
	// Endpoints holds, by node ID, the HOST:PORT at which this client reaches a node that is behind NAT.
	Endpoints map[string]string `json:"endpoints,omitempty"`
	// Kubernetes is set if the cluster's nodes are pods. They are then reached through its API server, not at their addresses.
	Kubernetes *Kubernetes `json:"kubernetes,omitempty"`

	credentials *Credentials
	first       atomic.Int64 // index of the node that Dial tries first, in the order of their IDs
}

// Kubernetes locates an installation of Holdfast.
type Kubernetes struct {
	Kubeconfig string `json:"kubeconfig,omitempty"` // path; "" for the files that kubectl would read
	Context    string `json:"context,omitempty"`    // in the kubeconfig; "" for its current one
	Namespace  string `json:"namespace"`
}

// MaxContext limits the size of a context file, which may be untrusted.
const MaxContext = 64 << 10

// NewContext builds a context from a user's credentials. It returns ErrInvalid if the parts do not
// match.
func NewContext(creds *Credentials, nodes map[string]string) (*Context, error) {
	c := &Context{
		Cluster: creds.Identity().Cluster, User: creds.Identity().ID, Nodes: nodes, Root: string(creds.Root()),
		Certificate: string(encodeCertificate(creds.certificate().Leaf.Raw)), Key: string(encodeKey(creds.key)),
	}
	return c, c.check()
}

// ParseContext parses the output of Encode. Its errors are ErrInvalid and never include the key.
func ParseContext(text []byte) (*Context, error) {
	if len(text) > MaxContext {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "not a context: larger than %d bytes", MaxContext)
	}
	dec := json.NewDecoder(bytes.NewReader(text))
	c := &Context{}
	if err := dec.Decode(c); err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "not a context: want the file that `holdfast cluster user add` wrote")
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "not a context: the file has trailing data")
	}
	return c, c.check()
}

// check parses the credentials and verifies that the other fields match them.
func (c *Context) check() error {
	if len(c.Nodes) == 0 {
		return holdfast.Errorf(holdfast.ErrInvalid, "the context lists no nodes")
	}
	for _, addresses := range []map[string]string{c.Nodes, c.Endpoints} {
		for id, addr := range addresses {
			if _, _, err := net.SplitHostPort(addr); err != nil || !validID(id) {
				return holdfast.Errorf(holdfast.ErrInvalid, "the context names node %.63q at %.80q: want an ID and HOST:PORT", id, addr)
			}
		}
	}
	key, err := parseKey([]byte(c.Key))
	if err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "the context's key cannot be read")
	}
	creds, err := NewCredentials([]byte(c.Root), []byte(c.Certificate), key)
	if err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "the context's certificate: %w", err)
	}
	id := creds.Identity()
	if id.Kind != UserKind || id.ID != c.User || id.Cluster != c.Cluster {
		return holdfast.Errorf(holdfast.ErrInvalid, "the context names user %.63s in cluster %.63s, but its certificate is for %s in %s", c.User, c.Cluster, id, id.Cluster)
	}
	c.credentials = creds
	return nil
}

// Encode returns the file's content.
func (c *Context) Encode() []byte {
	text, err := json.MarshalIndent(c, "", "  ")
	if err != nil {
		panic("encode a context: " + err.Error()) // it has only strings
	}
	return append(text, '\n')
}

// Expires returns the certificate's expiry.
func (c *Context) Expires() time.Time { return c.credentials.certificate().Leaf.NotAfter }

// RenewAt returns when the certificate should be renewed.
func (c *Context) RenewAt() time.Time { return c.credentials.RenewAt() }

// Request creates a CSR for the context's key.
func (c *Context) Request() ([]byte, error) { return c.credentials.Request() }

// Renewed returns a copy of the context with a new certificate and node list. It returns ErrInvalid
// if the certificate is for another user or key.
func (c *Context) Renewed(certPEM []byte, nodes map[string]string) (*Context, error) {
	next := &Context{Cluster: c.Cluster, User: c.User, Nodes: nodes, Root: c.Root, Certificate: string(certPEM), Key: c.Key, Endpoints: c.Endpoints, Kubernetes: c.Kubernetes}
	if len(nodes) == 0 {
		next.Nodes = c.Nodes
	}
	return next, next.check()
}

// SetEndpoint records that this client reaches a node, which advertises one address, at another. An
// empty endpoint changes nothing.
func (c *Context) SetEndpoint(node, advertised, endpoint string) {
	switch endpoint {
	case "":
	case advertised:
		delete(c.Endpoints, node)
	default:
		if c.Endpoints == nil {
			c.Endpoints = map[string]string{}
		}
		c.Endpoints[node] = endpoint
	}
}

// Address returns the HOST:PORT at which this client reaches a node of c.Nodes.
func (c *Context) Address(node string) string { return cmp.Or(c.Endpoints[node], c.Nodes[node]) }

// Dial opens a connection for HTTP requests to the node at addr. If addr is empty, it uses the
// first reachable node. It returns ErrUnavailable if no node is reachable, and ErrInvalid if the
// server is not part of the cluster. If the cluster rejects the certificate, the first read returns
// a *RefusedError.
func (c *Context) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if addr != "" {
		return c.dialFirst(ctx, []target{{node: c.nodeAt(addr), addr: addr}})
	}
	nodes := slices.Sorted(maps.Keys(c.Nodes))
	first := int(c.first.Load()) % max(len(nodes), 1)
	var endpoints, advertised []target
	for _, node := range slices.Concat(nodes[first:], nodes[:first]) {
		if c.Endpoints[node] != "" {
			endpoints = append(endpoints, target{node: node, addr: c.Endpoints[node], endpoint: true})
		}
		advertised = append(advertised, target{node: node, addr: c.Nodes[node]})
	}
	return c.dialFirst(ctx, append(endpoints, advertised...)) // a client that needs endpoints may reach no advertised address
}

// target is an address of a node.
type target struct {
	node, addr string // node is "" if unknown
	endpoint   bool   // it may lead to another machine by now
}

// dialFirst returns the first connection that succeeds. It tries the next target when an attempt has failed or has taken dialTimeout.
// Slow attempts continue, because the client cannot tell a dead node from a slow network.
func (c *Context) dialFirst(ctx context.Context, targets []target) (net.Conn, error) {
	type outcome struct {
		target
		conn net.Conn
		err  error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	outcomes, done := make(chan outcome), make(chan struct{})
	defer close(done)
	try := func(t target) {
		config := c.credentials.anyNode(t.addr)
		if t.node != "" {
			config = c.credentials.client(nodeName(t.node), webProtocol)
		}
		conn, err := dial(ctx, remoteDialTimeout, t.addr, config)
		select {
		case outcomes <- outcome{t, conn, err}:
		case <-done:
			if conn != nil {
				conn.Close()
			}
		}
	}
	var failed error
	for next, left := 0, len(targets); left > 0; {
		if next < len(targets) {
			go try(targets[next])
			next++
		}
		select {
		case <-time.After(dialTimeout):
		case o := <-outcomes:
			if o.err == nil {
				c.first.Store(int64(max(slices.Index(slices.Sorted(maps.Keys(c.Nodes)), o.node), 0))) // so that a dead node delays only one connection
				return &userConn{Conn: o.conn, user: c.User}, nil
			}
			if ctx.Err() != nil || !o.endpoint && !errors.Is(o.err, holdfast.ErrUnavailable) {
				return nil, o.err
			}
			failed, left = cmp.Or(failed, o.err), left-1
		}
	}
	return nil, failed
}

// SkipNode makes Dial start with the node after the one that it last reached.
func (c *Context) SkipNode() { c.first.Add(1) }

// Handshake is like Dial, on a connection that already leads to some node. It closes raw if it fails.
func (c *Context) Handshake(ctx context.Context, raw net.Conn) (net.Conn, error) {
	conn, err := handshake(ctx, raw, "the member", c.credentials.anyNode("the member"))
	if err != nil {
		return nil, err
	}
	return &userConn{Conn: conn, user: c.User}, nil
}

// nodeAt returns the ID of the node that is known to be at addr, or "".
func (c *Context) nodeAt(addr string) string {
	for id, at := range c.Nodes {
		if at == addr || c.Endpoints[id] == addr {
			return id
		}
	}
	return ""
}

// RefusedError means that the cluster rejected a user's certificate. It matches ErrForbidden.
type RefusedError struct{ User string }

func (e *RefusedError) Error() string {
	return "the cluster refuses the certificate of user " + e.User + ": it was removed, replaced or has expired; ask an admin for a new context (holdfast cluster user add)"
}

// Unwrap returns ErrForbidden.
func (e *RefusedError) Unwrap() error { return holdfast.ErrForbidden }

// userConn translates a TLS certificate alert into a RefusedError. In TLS 1.3 the alert arrives
// after the client's handshake has succeeded. The reader then closes the connection, so concurrent
// writes must report the same cause.
type userConn struct {
	net.Conn
	user    string
	refused atomic.Bool
}

func (c *userConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	var alert *net.OpError
	if errors.As(err, &alert) && alert.Op == "remote error" && strings.Contains(err.Error(), "certificate") {
		c.refused.Store(true)
		err = &RefusedError{c.user}
	}
	return n, err
}

func (c *userConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err != nil && c.refused.Load() {
		err = &RefusedError{c.user}
	}
	return n, err
}

// CloseWrite closes the sending side of the connection.
func (c *userConn) CloseWrite() error { return c.Conn.(interface{ CloseWrite() error }).CloseWrite() }
