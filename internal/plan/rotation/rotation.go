// Package rotation decides how a rotation of the cluster's CA proceeds: which node restarts next, and when a phase is complete.
// It is pure. May import package holdfast and store.
package rotation

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// credentialsMark serializes the start of a rotation with transactions that issue credentials.
const credentialsMark = "credentials"

// Exclude returns ErrConflict during a rotation, and orders tx with the start of one. It is for transactions that issue
// credentials, which the rotation would invalidate.
func Exclude(snap *store.Snapshot, tx *store.Tx) error {
	if snap.Rotation() != nil {
		return holdfast.Errorf(holdfast.ErrConflict, "the cluster's CA is being rotated: wait for `holdfast cluster rotate-ca`, then try again")
	}
	tx.Serialize(credentialsMark)
	return nil
}

// Running reports whether a rotation is in progress and can be completed. If its origin stopped
// being a member during the first phase, the new key may be lost, and the rotation must be
// restarted.
func Running(snap *store.Snapshot) bool {
	r := snap.Rotation()
	return r != nil && (r.Phase != holdfast.RotationTrust || isMember(snap, r.Origin))
}

// Begin starts r, and revokes all users and join tokens. ErrConflict when a node is dead.
func Begin(snap *store.Snapshot, tx *store.Tx, r holdfast.Rotation, by string) error {
	for _, id := range nodes(snap) {
		if name := snap.NodeName(id); snap.NodeStatus(id).Dead() {
			return holdfast.Errorf(holdfast.ErrConflict, "node %s is down, and every node must take part: start it, or `holdfast node rm %s`", name, name)
		}
	}
	tx.Serialize(credentialsMark)
	for _, token := range snap.Tokens.All("") {
		tx.Delete(token)
	}
	for _, a := range snap.Principals.All("user/") {
		if a.Removed.IsZero() {
			gone := *a
			gone.Removed, gone.By = tx.Now(), by
			tx.Put(&gone)
			tx.Event(holdfast.Event{Type: holdfast.IdentityRemoved, Message: fmt.Sprintf("user %s was removed by the CA rotation", a.Name)})
		}
	}
	r.Phase = holdfast.RotationTrust
	tx.Put(&r)
	tx.Event(holdfast.Event{Type: holdfast.CARotation, Message: "CA rotation was started by " + by})
	return nil
}

func isMember(snap *store.Snapshot, id string) bool {
	return snap.NodeStatus(id).Role == holdfast.RoleMember && !snap.Removed(id)
}

// nodes returns the IDs of the admitted nodes, members first.
func nodes(snap *store.Snapshot) []string {
	var members, others []string
	for key, a := range snap.Principals.All("node/") {
		switch id := strings.TrimPrefix(key, "node/"); {
		case isMember(snap, id):
			members = append(members, id)
		case a.Removed.IsZero():
			others = append(others, id)
		}
	}
	return append(members, others...)
}

// Waiting returns the IDs of the nodes that the rotation waits for now; they may restart to enter its phase. Members go first, one
// at a time and only while no other is down, which keeps the quorum. Then all other nodes go at once.
func Waiting(snap *store.Snapshot) []string {
	r := snap.Rotation()
	if r == nil {
		return nil
	}
	pending := slices.DeleteFunc(nodes(snap), func(id string) bool { return slices.Contains(r.Done, id) })
	if len(pending) == 0 || !isMember(snap, pending[0]) {
		return pending
	}
	for _, id := range nodes(snap) {
		if isMember(snap, id) && snap.NodeStatus(id).Dead() {
			return []string{id}
		}
	}
	return pending[:1]
}

// Confirm records that a node runs in the phase of seen. It reports false if snap is in another phase or rotation.
func Confirm(snap *store.Snapshot, tx *store.Tx, node string, seen *holdfast.Rotation) bool {
	r := snap.Rotation()
	if r == nil || r.New != seen.New || r.Phase != seen.Phase {
		return false
	}
	if !slices.Contains(r.Done, node) {
		next := *r
		next.Done = append(slices.Clone(r.Done), node)
		tx.Put(&next)
	}
	return true
}

// Advance begins the next phase, or ends the rotation, once all nodes have confirmed.
func Advance(snap *store.Snapshot, tx *store.Tx) {
	r := snap.Rotation()
	if r == nil || len(Waiting(snap)) > 0 {
		return
	}
	next := *r
	switch next.Done = nil; r.Phase {
	case holdfast.RotationTrust:
		next.Phase = holdfast.RotationSwitch
	case holdfast.RotationSwitch:
		next.Phase = holdfast.RotationRetire
	default:
		tx.Delete(r)
		tx.Event(holdfast.Event{Type: holdfast.CARotation, Message: "CA rotation is complete: no node trusts the old CA"})
		return
	}
	tx.Put(&next)
}
