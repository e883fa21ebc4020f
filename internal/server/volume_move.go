package server

import (
	"context"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

type moveInput struct {
	VolumePath
	DryRun bool `query:"dryRun" doc:"Only report what would change"`
	Body   api.MoveRequest
}

func (s *Server) routeMoves(tag string) {
	handle(s, operation("GET /v1/moves", "list-moves", tag, "List the current and recent moves of volumes"),
		func(context.Context, *struct{}) ([]holdfast.Move, error) {
			return recordsOf(s.cfg.State.Snapshot().Moves, ""), nil
		})
	handle(s, operation("POST /v1/volumes/{volume}/move", "move-volume", tag, "Start moving a volume and its services to another node"),
		func(ctx context.Context, in *moveInput) (api.Changes, error) {
			return s.commit(ctx, in.DryRun, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
				if in.Body.To == "" {
					return plan.MoveVolume(snap, in.Volume, "", now)
				}
				n, err := findNode(snap, in.Body.To)
				if err != nil {
					return nil, err
				}
				return plan.MoveVolume(snap, in.Volume, n.ID, now)
			})
		})
	handle(s, operation("DELETE /v1/volumes/{volume}/move", "cancel-move", tag, "Cancel the move of a volume"),
		func(ctx context.Context, in *VolumePath) (api.Changes, error) {
			return s.commit(ctx, false, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
				return plan.CancelMove(snap, in.Volume, now)
			})
		})
	handle(s, operation("POST /v1/nodes/{node}/move-volumes", "move-node-volumes", tag, "Start moving all named volumes off a node"),
		func(ctx context.Context, in *NodePath) (api.Changes, error) {
			return s.commit(ctx, false, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
				n, err := findNode(snap, in.Node)
				if err != nil {
					return nil, err
				}
				return plan.MoveVolumesOff(snap, n.ID, now), nil
			})
		})
}
