package server

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/plan/alert"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// ViewReplication returns the state of a volume's replicated copies, or nil if it has none.
func ViewReplication(snap *store.Snapshot, volume string) *api.VolumeReplication {
	rv := snap.ReplicatedVolume(volume)
	if rv == nil {
		return nil
	}
	primary := snap.CopyOn(rv, rv.Primary)
	out := &api.VolumeReplication{Replication: rv.Replication, Copies: []api.MemberSummary{}, Problems: volumeProblems(snap, rv)}
	out.UsedBytes, out.UsableBytes = primary.Mount.Used, cmp.Or(primary.Mount.Size, rv.Replication.Size)
	switch {
	case !snap.IsReplicated(volume):
		out.Writable, out.Reason = true, "it is not converted yet"
		if why := alert.ConversionFailure(snap, volume); why != "" {
			out.Reason = "its conversion has failed, and is repeated: " + why
		}
	case !rv.Open:
		out.Reason = rv.Reason
	case !rv.Alone.IsZero():
		out.Reason = "writes wait for a standby"
	case !primary.Mount.Mounted && primary.Mount.Error != "":
		out.Reason = primary.Mount.Error
	case !rv.CanFailOver():
		out.Writable, out.Reason = true, cmp.Or(rv.FailoverRisk(), "writes are on one node only")
	default:
		out.Writable, out.Protected = true, true
	}
	for _, m := range rv.Members {
		c := api.MemberSummary{Node: snap.NodeName(m.Node), Primary: rv.Open && m.Node == rv.Primary, Sync: slices.Contains(rv.Sync, m.Node)}
		if !snap.NodeStatus(m.Node).Dead() && !snap.Removed(m.Node) {
			c.State = snap.CopyOn(rv, m.Node).State
		}
		if lag, connected := primary.Lag[m.Node]; connected && c.State != "" {
			c.LagBytes = &lag
		}
		out.Copies = append(out.Copies, c)
	}
	return out
}

func volumeProblems(snap *store.Snapshot, rv *holdfast.ReplicatedVolume) (all []api.Problem) {
	for _, a := range alert.OfVolume(snap, rv) {
		all = append(all, api.Problem{App: rv.App, What: a.Summary, Advice: strings.ReplaceAll(a.Advice, "`", ""), Served: a.Severity != holdfast.SeverityCritical})
	}
	return all
}

// replicationProblems returns the problems of the replicated volumes, once for each service that mounts them.
func replicationProblems(snap *store.Snapshot) (all []api.Problem) {
	for _, rv := range snap.ReplicatedVolumes.All("") {
		app, deployed := snap.Apps.Get(rv.App)
		if !deployed {
			continue
		}
		for _, p := range volumeProblems(snap, rv) {
			for _, svc := range snap.Services.All(rv.App + "/") {
				if rel, ok := snap.ReleaseOf(svc); ok && slices.Contains(rel.Spec.LocalData(app.Volumes).Volumes, rv.Volume) {
					p.Service = svc.Name
					all = append(all, p)
				}
			}
		}
	}
	return all
}

// problems returns the problems of this node's services, and of the replicated volumes.
func (s *Server) problems(ctx context.Context) []api.Problem {
	return slices.Concat(s.cfg.Problems(ctx), replicationProblems(s.cfg.State.Snapshot()))
}
