package server

import (
	"context"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

type killNodeInput struct {
	NodePath
	Seconds int `query:"seconds" required:"true" minimum:"5" maximum:"300" doc:"How long the node stays down"`
}

// killNode refuses to kill a node that quorum depends on, or the node that serves the request.
func (s *Server) killNode(ctx context.Context, in *killNodeInput) (none, error) {
	snap := s.cfg.State.Snapshot()
	n, err := findNode(snap, in.Node)
	peer, remote := cluster.PeerOf(ctx)
	switch {
	case err != nil:
	case remote && peer.Kind == cluster.NodeKind: // a member has already checked the request
	case n.ID == s.cfg.Info().Node:
		err = holdfast.Errorf(holdfast.ErrConflict, "node %s is serving this request: kill it from another node", n.Name)
	case snap.NodeStatus(n.ID).Dead():
		err = holdfast.Errorf(holdfast.ErrConflict, "node %s is already dead", n.Name)
	default:
		err = checkQuorumWithout(snap, n.ID)
	}
	if err != nil {
		return none{}, err
	}
	if s.cfg.KillNode == nil {
		return none{}, holdfast.Errorf(holdfast.ErrUnsupported, "this agent cannot kill nodes")
	}
	return none{}, s.cfg.KillNode(ctx, n.ID, time.Duration(in.Seconds)*time.Second)
}
