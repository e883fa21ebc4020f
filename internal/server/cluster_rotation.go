package server

import (
	"context"
	"sync"

	"github.com/holdfast/holdfast/internal/plan/rotation"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeRotation(tag string) {
	handle(s, operation("GET /v1/cluster/rotation", "get-rotation", tag, "Get the progress of the CA rotation"), s.rotationView)
	handle(s, operation("POST /v1/cluster/rotation", "rotate-ca", tag, "Start a CA rotation, unless one is running; revokes all users and join tokens"), s.rotateCA)
}

func (s *Server) rotationView(context.Context, *struct{}) (v api.RotationView, _ error) {
	snap := s.cfg.State.Snapshot()
	if r := snap.Rotation(); r != nil {
		v.Phase = r.Phase
	}
	for _, id := range rotation.Waiting(snap) {
		v.Waiting = append(v.Waiting, snap.NodeName(id))
	}
	return v, nil
}

func (s *Server) rotateCA(ctx context.Context, _ *struct{}) (api.RotationView, error) {
	if callerIn(ctx).user != "" {
		return api.RotationView{}, holdfast.Errorf(holdfast.ErrInvalid, "a CA rotation revokes all users, including you: run it on a member, without a context")
	}
	if s.cfg.NewCA == nil {
		return api.RotationView{}, holdfast.Errorf(holdfast.ErrUnsupported, "this agent has no CA")
	}
	newCA := sync.OnceValues(s.cfg.NewCA)
	err := s.update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		if rotation.Running(snap) {
			return nil
		}
		r, err := newCA()
		if err != nil {
			return err
		}
		return rotation.Begin(snap, tx, r, callerIn(ctx).who)
	})
	if err != nil {
		return api.RotationView{}, err
	}
	return s.rotationView(ctx, nil)
}
