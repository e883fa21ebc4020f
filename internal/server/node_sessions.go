package server

import (
	"context"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// checkSessionsWithout returns ErrConflict if a node has the only copy of a keyspace, or is alive and needed for its quorum.
func checkSessionsWithout(snap *store.Snapshot, node string) error {
	name, dead := snap.NodeName(node), snap.NodeStatus(node).Dead()
	for key, group := range snap.Incarnations.All("") {
		voters := snap.SessionVoters(key)
		if !snap.Stored(key) || !slices.Contains(voters, node) {
			continue
		}
		if len(voters) == 1 {
			return holdfast.Errorf(holdfast.ErrConflict, "node %s has the only copy of the sessions of %s: keep it running until a member has copied them, or use --force to lose them", name, key)
		}
		others := slices.DeleteFunc(voters, func(id string) bool { return id == node || snap.NodeStatus(id).Dead() })
		if !dead && 2*len(others) <= len(group.Voters) {
			return holdfast.Errorf(holdfast.ErrConflict, "the sessions of %s would lose quorum without node %s: try again when they have moved to other members, or use --force", key, name)
		}
	}
	return nil
}

// sessionMoveTime bounds how long the removal of a demoted node waits for its sessions to move.
const sessionMoveTime = 15 * time.Second

// awaitSessionMove waits while a keyspace still needs a live, demoted node. The caller checks the outcome.
func (s *Server) awaitSessionMove(ctx context.Context, ref string) {
	ctx, cancel := context.WithTimeout(ctx, sessionMoveTime)
	defer cancel()
	snap := s.cfg.State.Snapshot()
	n, err := findNode(snap, ref)
	for err == nil {
		if st := snap.NodeStatus(n.ID); st.Role != holdfast.RoleWorker || st.Dead() || checkSessionsWithout(snap, n.ID) == nil {
			return
		}
		snap, err = s.cfg.State.Wait(ctx, snap.Revision)
	}
}
