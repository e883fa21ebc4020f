// Package cluster implements cluster identity and transport: the certificate authority, join
// tokens, node and user identities, and each node's single mutual TLS 1.3 listener. It does not
// interpret traffic. Streams are dispatched to handlers by name, and requests to an HTTP handler.
//
// May import package holdfast, sys/durable, sys/pause, the standard library and golang.org/x/sys.
package cluster
