package host

import (
	"maps"

	"github.com/holdfast/holdfast/internal/store"
)

// Recover adds to tx the revocation of every session replica that is not on the node survivor. Once tx is committed, the survivor's
// host restarts each group that has lost its quorum, as the only voter and with everything in its own log, or empty if it has no
// replica. It reports that by a SessionsLost event. A revoked replica never rejoins: its node sets it aside. Recover touches no files, so
// the host may be running. It may be repeated until other nodes have joined.
func Recover(snap *store.Snapshot, tx *store.Tx, survivor string) {
	for _, s := range snap.Spaces.All("") {
		seats := seatsOf(snap, s)
		maps.DeleteFunc(seats.Seats, func(node string, _ uint64) bool { return node != survivor })
		tx.Put(seats)
	}
}
