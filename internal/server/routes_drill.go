package server

import (
	"context"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/cluster"
)

type killNodeInput struct {
	NodePath
	Seconds int `query:"seconds" required:"true" minimum:"5" maximum:"300" doc:"For how long it stays dead"`
}

// killNode refuses what no cluster is to survive, and what nobody could watch.
func (s *Server) killNode(ctx context.Context, in *killNodeInput) (none, error) {
	snap := s.cfg.State.Snapshot()
	n, err := findNode(snap, in.Node)
	peer, remote := cluster.PeerOf(ctx)
	switch {
	case err != nil:
	case remote && peer.Kind == cluster.NodeKind: // a member has judged it
	case n.ID == s.cfg.Info().Node:
		err = holdfast.Errorf(holdfast.ErrConflict, "node %s is the one that answers: kill it from another node", n.Name)
	case snap.Standing(n.ID).Dead():
		err = holdfast.Errorf(holdfast.ErrConflict, "node %s is dead already", n.Name)
	default:
		err = majorityWithout(snap, n.ID)
	}
	if err != nil {
		return none{}, err
	}
	if s.cfg.KillNode == nil {
		return none{}, holdfast.Errorf(holdfast.ErrUnsupported, "this agent cannot kill nodes")
	}
	return none{}, s.cfg.KillNode(ctx, n.ID, time.Duration(in.Seconds)*time.Second)
}
