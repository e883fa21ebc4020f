package membership

import (
	"context"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A member that was off or partitioned during a promotion can learn of it only from etcd's leader,
// which may be the new member. So the new member presents an endorsement by the member that added
// it, and is then let through to etcd.

// endorsedKey is the node and key that an endorsement is for.
type endorsedKey struct{ node, keyDigest string }

// currentRoster returns the state's roster, or the saved one until the state is open.
func (ms *Membership) currentRoster() cluster.Roster {
	if state := ms.state.Load(); state != nil {
		return ms.rosterOf(state.Snapshot())
	}
	return ms.roster.get()
}

// acceptEndorsements records the new member that chain proves, and reports whether the roster has
// it already.
func (ms *Membership) acceptEndorsements(_ context.Context, chain cluster.Endorsements) (known bool, err error) {
	if len(chain) == 0 {
		return false, holdfast.Errorf(holdfast.ErrInvalid, "the request has no endorsement")
	}
	r, last := ms.currentRoster(), chain[len(chain)-1]
	if r.IsMember(cluster.Identity{Kind: cluster.NodeKind, ID: last.Node, KeyDigest: last.KeyDigest, Member: true}) {
		return true, nil
	}
	e, err := r.Verify(chain)
	if err != nil {
		return false, err
	}
	if before, _ := ms.endorsed.Swap(endorsedKey{e.Node, e.KeyDigest}, r.Revision()); before == nil {
		ms.cfg.Log.Info("accepted the endorsement of a member whose promotion this node missed", "member", e.Node)
	}
	return false, nil
}

// isEndorsed reports whether id has presented an endorsement since the roster last changed.
func (ms *Membership) isEndorsed(id cluster.Identity) bool {
	revision, ok := ms.endorsed.Load(endorsedKey{id.ID, id.KeyDigest})
	return ok && id.Kind == cluster.NodeKind && id.Member && revision == ms.currentRoster().Revision()
}

// PresentEndorsements sends this member's endorsements to each other member until that one has it
// in its roster, or ctx is done.
func (ms *Membership) PresentEndorsements(ctx context.Context) {
	known := map[string]bool{ms.id: true}
	for ms.creds.Member() {
		done := ms.state.Load() != nil // until then this node may still be about to get its endorsements
		chain, err := cluster.ReadEndorsements(ms.dir)
		if err != nil {
			ms.cfg.Log.Warn("members that missed this node's promotion may refuse it", "err", err)
			return
		}
		for id, entry := range ms.currentRoster() {
			if len(chain) == 0 || !entry.Member || known[id] {
				continue
			}
			if known[id], err = ms.dialer.Present(ctx, id, chain); err != nil {
				ms.cfg.Log.Debug("present endorsements", "member", id, "err", err)
			}
			done = done && known[id]
		}
		if done || pause.For(ctx, time.Second) != nil {
			return
		}
	}
}
