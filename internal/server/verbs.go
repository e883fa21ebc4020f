package server

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
)

// verb is a request to package plan: it decides on one snapshot and reads nothing else.
type verb func(s *store.Snapshot, now time.Time) ([]plan.Action, error)

// commit decides and writes in one transaction, so that what was decided on is what is changed. With dryRun it only
// decides, and adds what the leader would do at once after it.
func (s *Server) commit(ctx context.Context, dryRun bool, decide verb) (api.Changes, error) {
	if dryRun {
		if in := s.cfg.Cluster(); in.ID != "" && !in.Member {
			return api.Changes{}, holdfast.Errorf(holdfast.ErrUnavailable, "this node holds no state, and sees of other nodes' services not all that a plan needs: ask a member (`holdfast cluster status`)")
		}
		return s.preview(ctx, decide)
	}
	var done []plan.Action
	err := s.update(ctx, func(snap *store.Snapshot, tx *store.Tx) (err error) {
		if done, err = decide(snap, s.cfg.Now()); err != nil {
			return err
		}
		plan.Apply(tx, done)
		deedIn(ctx).detail(detailOf(done))
		return nil
	})
	if err != nil {
		return api.Changes{}, err
	}
	out := changesOf(done)
	out.Revision = s.cfg.State.Snapshot().Revision
	return out, nil
}

func (s *Server) preview(ctx context.Context, decide verb) (api.Changes, error) {
	snap, now := s.cfg.State.Snapshot(), s.cfg.Now()
	actions, err := decide(snap, now)
	if err != nil {
		return api.Changes{}, err
	}
	about := map[string]bool{}
	for _, a := range actions {
		about[a.App] = true
	}
	// The IDs of replicas are made up: those of a later commit will be others.
	if actions, err = plan.Preview(snap, actions, now, rand.New(rand.NewPCG(uint64(snap.Revision), 0))); err != nil {
		return api.Changes{}, err
	}
	// What the leader does for other apps has nothing to do with this request.
	actions = slices.DeleteFunc(actions, func(a plan.Action) bool { return !about[a.App] })
	out := changesOf(actions)
	for _, key := range plan.Disrupted(actions) {
		if svc, ok := snap.Services.Get(key); ok {
			out.Changes = append(out.Changes, s.sessionsAtStake(ctx, svc)...)
		}
	}
	return out, nil
}

func changesOf(actions []plan.Action) api.Changes {
	out := api.Changes{Changes: []api.Change{}}
	for _, a := range actions {
		c := api.Change{What: a.Text, Why: a.Reason, App: a.App, Service: a.Service}
		switch {
		case a.Note:
			out.Notes = append(out.Notes, c)
		case !a.Quiet:
			out.Changes = append(out.Changes, c)
		}
	}
	return out
}
