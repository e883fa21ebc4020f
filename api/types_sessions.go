package api

import "time"

// SessionView is a session of a service.
type SessionView struct {
	Name  string    `json:"name"`
	Owner string    `json:"owner,omitempty" doc:"ID of the replica that owns it"`
	Epoch int64     `json:"epoch,omitempty" doc:"Since when: a number that grows with each change of the owner; 0: it is shared"`
	Bytes int64     `json:"bytes,omitempty" doc:"Of an owned session's state"`
	Dies  time.Time `json:"dies,omitzero" doc:"When it is forgotten if nobody uses it; left out: never"`
	Type  string    `json:"type,omitempty" doc:"Of a shared session: as Redis has it"`
	DB    int       `json:"db,omitempty" doc:"Of a shared session: its database"`
	// State is what was saved.
	State [][]byte `json:"state,omitempty" doc:"What was saved, of one that was asked for by name; a hash's fields and values by turns"`
}

// Drained is what a drain of sessions did.
type Drained struct {
	Moved int `json:"moved" doc:"Sessions that have another owner now"`
}

// Imported is what an Import did.
type Imported struct {
	Read int64 `json:"read" doc:"Sessions and keys of the dump"`
	Kept int64 `json:"kept" doc:"That were there already, and were left as they were"`
	Over int64 `json:"over" doc:"Whose time was over"`
}
