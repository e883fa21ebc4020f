package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// RosterFile names the file in a credentials directory that holds the Roster.
const RosterFile = "roster.json"

// Roster lists the admitted nodes by ID. A node keeps it on disk to authorize peers until its state is open, which takes a quorum.
type Roster map[string]RosterEntry

// RosterEntry is one node of a Roster.
type RosterEntry struct {
	KeyDigest string `json:"keyDigest"`
	Member    bool   `json:"member,omitempty"`
	// Revision is the revision of the last change to any node at the time the roster was built.
	Revision int64 `json:"revision,omitempty"`
}

// Revision returns the roster's revision. A newer roster has a higher one.
func (r Roster) Revision() (revision int64) {
	for _, e := range r {
		revision = max(revision, e.Revision)
	}
	return revision
}

// Admits reports whether id is a listed node with its own key.
func (r Roster) Admits(id Identity) bool {
	e, ok := r[id.ID]
	return ok && id.Kind == NodeKind && e.KeyDigest == id.KeyDigest
}

// IsMember reports whether both the roster and the certificate say that id is a member.
func (r Roster) IsMember(id Identity) bool { return r.Admits(id) && id.Member && r[id.ID].Member }

// Save writes the roster to a credentials directory, atomically.
func (r Roster) Save(dir string) error {
	text, err := json.Marshal(r)
	if err == nil {
		err = durable.Write(filepath.Join(dir, RosterFile), text)
	}
	if err != nil {
		return fmt.Errorf("save the list of nodes: %w", err)
	}
	return nil
}

// ReadRoster loads a roster written by Save. A missing file yields an empty roster, which admits no
// node.
func ReadRoster(dir string) (Roster, error) {
	path := filepath.Join(dir, RosterFile)
	var r Roster
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &r)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "read %s: %w; remove it, and the agent fetches it from a running member", path, err)
	}
	return r, nil
}
