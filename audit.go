package holdfast

import "time"

// AuditEntry records a change, an attempted change, or access to an app's containers. It contains
// only names, never secrets or request bodies.
type AuditEntry struct {
	ID        string    `json:"id"` // sorts by time
	Time      time.Time `json:"time"`
	Who       string    `json:"who"` // "user ada", or "uid 0" on a node's Unix socket
	Role      Role      `json:"role,omitempty"`
	From      string    `json:"from"` // address, or "socket"
	Node      string    `json:"node"` // ID of the node that received the request
	Operation string    `json:"operation"`
	App       string    `json:"app,omitempty"`
	Service   string    `json:"service,omitempty"`
	Object    string    `json:"object,omitempty"` // the affected replica, node, volume, image or user
	Outcome   Outcome   `json:"outcome"`
	Detail    string    `json:"detail,omitempty"` // the resulting actions, or the kind of error
}

// Outcome is the result of an audited operation.
type Outcome string

// Outcomes.
const (
	OutcomeDone    Outcome = "done"
	OutcomeBegun   Outcome = "begun"   // a connection into a replica was opened
	OutcomeFailed  Outcome = "failed"  // not done, or only partly done
	OutcomeRefused Outcome = "refused" // the caller lacks permission
)
