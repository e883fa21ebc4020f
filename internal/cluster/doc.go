// Package cluster is who belongs to the cluster and how they talk: its certificate authority, the tokens that let
// strangers in, each node's identity, and the one listener per node on which everything between nodes is mutual TLS
// 1.3. It knows nothing of what is said: streams go to handlers by name, requests to an HTTP handler.
//
// May import the root package, durable, pause, the standard library and golang.org/x/sys.
package cluster
