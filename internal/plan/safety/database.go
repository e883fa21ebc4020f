package safety

import (
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// gatherDatabase counts the standbys that a failover of a replicated database could rely on.
func (f *facts) gatherDatabase(snap *store.Snapshot, svc *holdfast.Service) {
	db := snap.DatabaseOf(svc.App, svc.Name)
	if db == nil {
		return
	}
	switch {
	case svc.Stopped:
	case !db.Open:
		f.down = db.Reason
	case !db.Alone.IsZero():
		f.down = "commits wait for a standby"
	}
	atRisk := db.Risk != "" && db.Alone.IsZero() // such standbys are not ready, but store commits
	if db.Protected && (atRisk || !slices.ContainsFunc(db.Voters, func(node string) bool { return !f.runsOn[node] })) {
		f.standbys, f.failoverRisk, f.onlyCopy, f.copies = len(db.Voters), db.Risk, nil, nil
	}
}

const addStandbys = "run three replicas on three nodes"

// databaseWithoutNode predicts the loss of a node for a database that has standbys. until says how an outage would end.
func (f *facts) databaseWithoutNode(o *Outcome, until string, detection time.Duration) {
	switch {
	case !f.spareMember():
		o.fails(until+": quorum would be lost", f.quorumRemedy())
	case f.failoverRisk != "":
		o.fails("until the primary is back: "+f.failoverRisk, "see holdfast db status")
	case f.standbys < 2 && f.spec.Database.Durability != holdfast.DurabilityPreferred:
		o.fails("until another standby is streaming: commits need two nodes", addStandbys)
	default:
		o.Until = fmt.Sprintf("for %v to detect it, then about 1s for the failover", detection)
	}
}
