package host

import (
	"maps"

	"github.com/holdfast/holdfast/internal/store"
)

// Recover adds to tx the revocation of every session replica that is not on the node survivor.
// After the commit, the survivor restarts each group that has lost its quorum as the only voter,
// with everything in its own log, or empty if it has no replica. It reports this with a
// SessionsLost event. A revoked replica never rejoins; its node keeps it as an orphan.
//
// Recover touches no files, so the host may be running. It may be repeated until other nodes have
// joined.
func Recover(snap *store.Snapshot, tx *store.Tx, survivor string) {
	for _, s := range snap.Keyspaces.All("") {
		incarnations := incarnationsOf(snap, s)
		maps.DeleteFunc(incarnations.ByNode, func(node string, _ uint64) bool { return node != survivor })
		tx.Put(incarnations)
	}
}
