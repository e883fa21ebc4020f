package holdfast

import "time"

// Token lets one stranger in, once: a node, or a person with a client certificate. Its secret is known to who was
// given it.
type Token struct {
	ID      string    `json:"id"`
	Hash    []byte    `json:"hash"`           // SHA-256 of the secret
	Role    Role      `json:"role,omitempty"` // of the joiner
	Apps    []string  `json:"apps,omitempty"` // that a person may touch; none: all
	Made    time.Time `json:"made"`
	By      string    `json:"by"` // who asked for it
	Expires time.Time `json:"expires"`
	Used    time.Time `json:"used,omitzero"`
	UsedBy  string    `json:"usedBy,omitempty"`
}

// Admission is who holds a certificate of the cluster. The certificates of those without one, or removed, are refused.
type Admission struct {
	Identity string    `json:"identity"` // node/ID or user/NAME
	Name     string    `json:"name"`     // for people
	Role     Role      `json:"role,omitempty"`
	Apps     []string  `json:"apps,omitempty"` // that a user may see and touch; none: all
	Since    time.Time `json:"since"`
	Token    string    `json:"token,omitempty"` // the ID of the one that let it in
	Removed  time.Time `json:"removed,omitzero"`
	By       string    `json:"by,omitempty"` // who removed it

	KeyDigest string `json:"keyDigest,omitempty"` // of the key that the certificate must be for

	// Of users alone: for how long a certificate is good, until when the newest is, and whether they may not have it renewed.
	Life  Duration  `json:"life,omitempty"`
	Until time.Time `json:"until,omitzero"`
	Once  bool      `json:"once,omitempty"`
}

// Roles of users. Each may do what those after it may.
const (
	RoleAdmin    Role = "admin"    // may do everything
	RoleDeployer Role = "deployer" // may change apps, and go inside them
	RoleViewer   Role = "viewer"   // may look, and sees no secrets
)

// Covers reports whether a user with role r may do what needs role need. What is no role of users covers nothing.
func (r Role) Covers(need Role) bool {
	order := map[Role]int{RoleViewer: 1, RoleDeployer: 2, RoleAdmin: 3}
	return order[r] > 0 && order[need] > 0 && order[r] >= order[need]
}

// Rotation is a replacement of the cluster's certificate authority (CA) that is in progress. It holds no private key.
type Rotation struct {
	Phase  RotationPhase `json:"phase"`
	Old    string        `json:"old"`            // certificate of the CA, PEM
	New    string        `json:"new"`            // of its successor
	Origin string        `json:"origin"`         // ID of the member that made the new key
	Done   []string      `json:"done,omitempty"` // IDs of the nodes that run in this phase
}

// RotationPhase is a step of a Rotation. Every node completes one before any node begins the next.
type RotationPhase string

// Phases, in order.
const (
	RotationTrust  RotationPhase = "trust"  // both CAs are trusted; the old one signs and encrypts
	RotationSwitch RotationPhase = "switch" // the new one signs and encrypts; nodes renew their certificates
	RotationRetire RotationPhase = "retire" // the state is encrypted anew, and the old CA is deleted
)
