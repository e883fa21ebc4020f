package server

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// planFunc plans a change from one snapshot, and reads nothing else.
type planFunc func(s *store.Snapshot, now time.Time) ([]plan.Action, error)

// commit plans and applies a change in one transaction. With dryRun it only plans, and includes the actions that the
// leader would take next.
func (s *Server) commit(ctx context.Context, dryRun bool, decide planFunc) (api.Changes, error) {
	if dryRun {
		if in := s.cfg.Cluster(); in.ID != "" && !in.Member {
			return api.Changes{}, holdfast.Errorf(holdfast.ErrUnavailable, "this node is a worker and lacks the cluster state needed to plan a change: run the command on a member (`holdfast cluster status`)")
		}
		return s.preview(ctx, decide)
	}
	var done []plan.Action
	err := s.update(ctx, func(snap *store.Snapshot, tx *store.Tx) (err error) {
		if done, err = decide(snap, s.cfg.Now()); err != nil {
			return err
		}
		plan.Apply(tx, done)
		auditFrom(ctx).setDetail(detailOf(done))
		return nil
	})
	if err != nil {
		return api.Changes{}, err
	}
	out := changesOf(done)
	out.Revision = s.cfg.State.Snapshot().Revision
	return out, nil
}

func (s *Server) preview(ctx context.Context, decide planFunc) (api.Changes, error) {
	snap, now := s.cfg.State.Snapshot(), s.cfg.Now()
	actions, err := decide(snap, now)
	if err != nil {
		return api.Changes{}, err
	}
	about := map[string]bool{}
	for _, a := range actions {
		about[a.App] = true
	}
	// The replica IDs are placeholders; a real commit generates others.
	if actions, err = plan.Preview(snap, actions, now, rand.New(rand.NewPCG(uint64(snap.Revision), 0))); err != nil {
		return api.Changes{}, err
	}
	// Drop the leader's actions for other apps.
	actions = slices.DeleteFunc(actions, func(a plan.Action) bool { return !about[a.App] })
	out := changesOf(actions)
	for _, key := range plan.Disrupted(actions) {
		if svc, ok := snap.Services.Get(key); ok {
			out.Changes = append(out.Changes, s.sessionImpact(ctx, svc)...)
		}
	}
	return out, nil
}

func changesOf(actions []plan.Action) api.Changes {
	out := api.Changes{Changes: []api.Change{}}
	for _, a := range actions {
		c := api.Change{What: a.Text, Reason: a.Reason, App: a.App, Service: a.Service}
		switch {
		case a.Note:
			out.Notes = append(out.Notes, c)
		case !a.Quiet:
			out.Changes = append(out.Changes, c)
		}
	}
	return out
}
