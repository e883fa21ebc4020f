// Package holdfast defines Holdfast's domain types and error kinds.
//
// An App is a Compose project. Each of its Services is a stateless or stateful server. A Release is
// an immutable version of a service. A Replica is one instance of a release, in a slot on a Node;
// it is replaced, never restarted. Only the control loop writes a replica's desired state
// (Replica), and only its node's agent writes the observed state (Status).
//
// The package imports only the standard library. Every other package in the module may import it.
package holdfast
