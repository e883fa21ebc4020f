package server

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan/safety"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeOverview() {
	const service = "GET /v1/apps/{app}/services/{service}"
	handleStream(s, operation("GET /v1/overview", "watch-overview", "system", "Stream a summary of the cluster, and its changes"), s.watchOverview)
	handle(s, operation("GET /v1/nodes/{node}/impact", "node-impact", "cluster", "Predict the effect of this node's failure"), s.nodeImpact)
	handle(s, operation(service+"/samples", "list-samples", "services", "Get a service's load in the last hour"), s.samples)
	handle(s, operation(service+"/diffs", "list-diffs", "services", "List what each release changed, without secrets"), s.releaseDiffs)
}

// The shortest and the longest time between two messages of an overview. Clients take a longer silence as a lost connection.
const (
	overviewPace      = 200 * time.Millisecond
	overviewHeartbeat = time.Second
)

func (s *Server) watchOverview(ctx context.Context, _ *struct{}, emit func(api.Overview) error) error {
	c, self := callerIn(ctx), s.cfg.Info().Node
	var sent map[string]api.ServiceSummary
	for {
		snap := s.cfg.State.Snapshot()
		if c.user != "" { // the user's role and apps may have changed
			var err error
			if c, err = callerOf(ctx, snap, c.from); err == nil {
				err = allow(snap, c, "watch-overview", access["watch-overview"], nil)
			}
			if err != nil {
				return err
			}
		}
		o := s.overview(snap, c, self)
		sent = keepChanges(&o, sent)
		if err := emit(o); err != nil {
			return err
		}
		if err := pause.For(ctx, overviewPace); err != nil {
			return err
		}
		idle, cancel := context.WithTimeout(ctx, overviewHeartbeat-overviewPace)
		_, err := s.cfg.State.Wait(idle, snap.Revision)
		cancel()
		if err != nil && !errors.Is(idle.Err(), context.DeadlineExceeded) {
			return err
		}
	}
}

// overview summarizes all that c may see.
func (s *Server) overview(snap *store.Snapshot, c caller, self string) api.Overview {
	o := api.Overview{
		Time: s.cfg.Now(), Caller: api.CallerView{Who: c.who, Role: c.role, Apps: c.apps}, Node: snap.NodeName(self),
		Kubernetes: snap.OnKubernetes(), Stale: s.stale(), Alerts: []holdfast.Alert{},
		Nodes: summarizeNodes(snap), Services: summarizeServices(snap, c), Volumes: summarizeVolumes(snap, c),
	}
	for _, a := range s.firing(snap) {
		if c.seesAlert(a) {
			o.Alerts = append(o.Alerts, a)
		}
	}
	return o
}

// keepChanges reduces o's services to those that differ from sent. It returns all of them, for the next call.
func keepChanges(o *api.Overview, sent map[string]api.ServiceSummary) map[string]api.ServiceSummary {
	all := make(map[string]api.ServiceSummary, len(o.Services))
	o.Services = slices.DeleteFunc(o.Services, func(svc api.ServiceSummary) bool {
		key := store.ServiceKey(svc.App, svc.Name)
		all[key] = svc
		return reflect.DeepEqual(svc, sent[key])
	})
	for key := range sent {
		if _, ok := all[key]; !ok {
			o.Removed = append(o.Removed, key)
		}
	}
	slices.Sort(o.Removed)
	return all
}

func (s *Server) nodeImpact(ctx context.Context, in *NodePath) (api.NodeImpact, error) {
	snap, node := s.cfg.State.Snapshot(), in.Node
	if n, err := findNode(snap, node); err == nil {
		node = n.ID
	} else if !kubernetesMachines(snap)[node] {
		return api.NodeImpact{}, err
	}
	impacts, losesQuorum := safety.OfNode(snap, node)
	visible := filterVisible(ctx, impacts, func(c caller, i api.ServiceImpact) bool { return c.sees(i.App) })
	return api.NodeImpact{LosesQuorum: losesQuorum, Services: visible}, nil
}

func (s *Server) samples(ctx context.Context, in *ServicePath) ([]api.Sample, error) {
	if _, err := viewOneService(s.cfg.State.Snapshot(), in.App, in.Service); err != nil || s.cfg.Samples == nil {
		return []api.Sample{}, err
	}
	return s.cfg.Samples(ctx, in.App, in.Service)
}

func (s *Server) releaseDiffs(_ context.Context, in *ServicePath) ([]api.ReleaseDiff, error) {
	releases, err := viewReleases(s.cfg.State.Snapshot(), in.App, in.Service)
	out := []api.ReleaseDiff{}
	for i, r := range releases {
		d := api.ReleaseDiff{Number: r.Number, Created: r.Created, Note: r.Note, Outcome: r.Outcome}
		if i+1 < len(releases) {
			d.Base, d.Fields = releases[i+1].Number, diffSpecs(&releases[i+1].Spec, &r.Spec)
		}
		out = append(out, d)
	}
	return out, err
}
