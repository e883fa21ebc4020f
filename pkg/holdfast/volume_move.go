package holdfast

import "time"

// MovePhase is the phase of a Move.
type MovePhase string

// Phases of a move, in order. It can fail in any phase before MoveDone, which leaves the volumes where they were.
const (
	MoveCopying   MovePhase = "copying"   // the replicas keep running
	MoveStopping  MovePhase = "stopping"  // they stop, and no new ones start
	MoveFinishing MovePhase = "finishing" // the last changes are sent
	MoveDone      MovePhase = "done"
	MoveFailed    MovePhase = "failed"
)

// MoveKind says how a Move gets the data to its new place.
type MoveKind string

// Kinds of move. In the two conversions, From equals To.
const (
	MoveFiles        MoveKind = ""              // the files of local volumes are sent to another node
	MoveSwitchover   MoveKind = "switchover"    // a standby copy of replicated volumes becomes the primary
	MoveToReplicated MoveKind = "to-replicated" // local volumes are converted to replicated ones
	MoveToLocal      MoveKind = "to-local"      // the reverse
)

// Move moves named volumes to another node, together with the services that use them. The record is kept for a while after it ends.
type Move struct {
	ID      string    `json:"id"`
	Kind    MoveKind  `json:"kind,omitempty"`
	Volumes []string  `json:"volumes"` // sorted; those that one service needs together
	From    string    `json:"from"`    // node ID
	To      string    `json:"to"`      // node ID
	Phase   MovePhase `json:"phase"`
	Reason  string    `json:"reason,omitempty"` // one line: what it waits for, or why it failed
	Started time.Time `json:"started"`
	Stopped time.Time `json:"stopped,omitzero"` // when MoveStopping began
	Ended   time.Time `json:"ended,omitzero"`

	Report MoveReport `json:"report"`
}

// MoveReport is the part of a Move that the receiving node writes.
type MoveReport struct {
	Bytes  int64 `json:"bytes,omitempty"`  // received so far
	Copied bool  `json:"copied,omitempty"` // it has the images, and all but the latest changes
	// Snapshots has the complete volumes, by name, once the last changes are on its disk.
	Snapshots map[string]string `json:"snapshots,omitempty"`
	Error     string            `json:"error,omitempty"` // why it has given up
}

// Active reports whether m has not ended.
func (m *Move) Active() bool { return m.Phase != MoveDone && m.Phase != MoveFailed }

// Exclusive reports whether nothing may use the volumes now.
func (m *Move) Exclusive() bool { return m.Phase == MoveStopping || m.Phase == MoveFinishing }
