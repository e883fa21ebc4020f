package api

import "time"

// SessionView is a session of a service.
type SessionView struct {
	Name    string    `json:"name"`
	Owner   string    `json:"owner,omitempty" doc:"ID of the replica that owns it"`
	Epoch   int64     `json:"epoch,omitempty" doc:"Increases with each change of owner; 0 for a shared session"`
	Bytes   int64     `json:"bytes,omitempty" doc:"Size of an owned session's state"`
	Expires time.Time `json:"expires,omitzero" doc:"When it expires unless it is used; omitted if it never does"`
	Type    string    `json:"type,omitempty" doc:"Redis type of a shared session"`
	DB      int       `json:"db,omitempty" doc:"Redis database of a shared session"`
	// State is set only by Client.Session.
	State [][]byte `json:"state,omitempty" doc:"Saved state, if the session was requested by name; for a hash, alternating fields and values"`
}

// Drained is the result of draining a replica's sessions.
type Drained struct {
	Moved int `json:"moved" doc:"Number of sessions transferred"`
}

// Imported is the result of a session import.
type Imported struct {
	Read     int64 `json:"read" doc:"Sessions and keys read from the dump"`
	Existing int64 `json:"existing" doc:"Skipped because they already existed"`
	Expired  int64 `json:"expired" doc:"Skipped because they had expired"`
}
