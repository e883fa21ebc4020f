package holdfast

import (
	"time"
)

// Token is a single-use join token for a node or a user. Only the hash of its secret is stored.
type Token struct {
	ID      string    `json:"id"`
	Hash    []byte    `json:"hash"`           // SHA-256 of the secret
	Role    Role      `json:"role,omitempty"` // granted to the joining node or user
	Apps    []string  `json:"apps,omitempty"` // apps that the user may access; empty means all
	Created time.Time `json:"created"`
	By      string    `json:"by"` // who created it
	Expires time.Time `json:"expires"`
	Used    time.Time `json:"used,omitzero"`
	UsedBy  string    `json:"usedBy,omitempty"`
}

// Principal is a node or user that holds a cluster certificate. A certificate is rejected if its
// Principal is missing or removed.
type Principal struct {
	Identity string    `json:"identity"` // node/ID or user/NAME
	Name     string    `json:"name"`     // display name
	Role     Role      `json:"role,omitempty"`
	Apps     []string  `json:"apps,omitempty"` // apps that the user may access; empty means all
	Since    time.Time `json:"since"`
	Token    string    `json:"token,omitempty"` // ID of the join token used
	Removed  time.Time `json:"removed,omitzero"`
	By       string    `json:"by,omitempty"` // who removed it

	KeyDigest string `json:"keyDigest,omitempty"` // digest of the key that the certificate must have

	// For users only: Life is the certificate lifetime, Until is when the newest certificate
	// expires, and Once forbids renewal.
	Lifetime Duration  `json:"lifetime,omitempty"`
	Until    time.Time `json:"until,omitzero"`
	Once     bool      `json:"once,omitempty"`
}

// User roles. Each includes the permissions of those after it.
const (
	RoleAdmin    Role = "admin"    // full access
	RoleDeployer Role = "deployer" // may change apps and access their containers
	RoleViewer   Role = "viewer"   // read-only, without secrets
)

// RoleAllocator is the user role of a matchmaker. It may only allocate game servers, which deployers and admins may do too.
const RoleAllocator Role = "allocator"

// RoleMetrics is the user role of Prometheus. It may only read metrics, which viewers may do too.
const RoleMetrics Role = "metrics"

// Covers reports whether role r includes the permissions of role need. It returns false unless both
// are user roles.
func (r Role) Covers(need Role) bool {
	if need == RoleAllocator {
		return r == need || r.Covers(RoleDeployer)
	}
	if need == RoleMetrics {
		return r == need || r.Covers(RoleViewer)
	}
	order := map[Role]int{RoleViewer: 1, RoleDeployer: 2, RoleAdmin: 3}
	return order[r] > 0 && order[need] > 0 && order[r] >= order[need]
}

// ForUsers reports whether r is a user role.
func (r Role) ForUsers() bool { return r == RoleAllocator || r.Covers(RoleMetrics) }

// Rotation is a replacement of the cluster's certificate authority (CA) that is in progress. It holds no private key.
type Rotation struct {
	Phase  RotationPhase `json:"phase"`
	Old    string        `json:"old"`            // current CA certificate, PEM
	New    string        `json:"new"`            // new CA certificate, PEM
	Origin string        `json:"origin"`         // ID of the member that made the new key
	Done   []string      `json:"done,omitempty"` // IDs of the nodes that have completed this phase
}

// RotationPhase is a step of a Rotation. Every node completes one before any node begins the next.
type RotationPhase string

// Phases, in order.
const (
	RotationTrust  RotationPhase = "trust"  // both CAs are trusted; the old one signs and encrypts
	RotationSwitch RotationPhase = "switch" // the new one signs and encrypts; nodes renew their certificates
	RotationRetire RotationPhase = "retire" // the state is re-encrypted and the old CA is deleted
)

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
