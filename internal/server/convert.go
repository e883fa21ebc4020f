package server

import (
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/plan/safety"
	"github.com/holdfast/holdfast/pkg/api"
)

// This file converts the results of internal packages to the types of package api. TestConversionsKeepTheJSON checks that no field is lost.

// convertAll applies f to each element. It keeps nil and empty slices distinct, as JSON does.
func convertAll[From, To any](in []From, f func(From) To) []To {
	if in == nil {
		return nil
	}
	out := make([]To, len(in))
	for i, v := range in {
		out[i] = f(v)
	}
	return out
}

func safetyReport(r *safety.Report) api.SafetyReport {
	return api.SafetyReport{App: r.App, Service: r.Service, Kind: r.Kind, Down: r.Down, Outcomes: convertAll(r.Outcomes, faultOutcome)}
}

func faultOutcome(o safety.Outcome) api.FaultOutcome {
	return api.FaultOutcome{Fault: api.Fault(o.Fault), Safe: o.Safe, DataLoss: o.DataLoss, Outage: o.Outage, Lost: o.Lost, Until: o.Until, Remedy: o.Remedy}
}

func placementReport(r *plan.PlacementReport) api.PlacementReport {
	return api.PlacementReport{
		App: r.App, Service: r.Service, Mode: r.Mode, Note: r.Note,
		Slots: convertAll(r.Slots, slotPlacement), Unused: convertAll(r.Unused, nodeVerdict),
	}
}

func slotPlacement(s plan.SlotPlacement) api.SlotPlacement {
	return api.SlotPlacement{
		Slot: s.Slot, Replica: s.Replica, Release: s.Release, Node: s.Node, State: s.State,
		Placed: s.Placed, WaitReason: s.WaitReason, Nodes: convertAll(s.Nodes, nodeVerdict),
	}
}

func nodeVerdict(v place.Verdict) api.NodeVerdict {
	s := v.Score
	return api.NodeVerdict{Node: v.Node, Refused: v.Refused, Waived: v.Waived, Summary: v.String(), Score: api.NodeScore{
		Emulated: s.Emulated, Cooldown: s.Cooldown, MemoryPressure: s.MemoryPressure, Failures: s.Failures, Own: s.Own, Load: s.Load, Replicas: s.Replicas,
		Binpack: s.Binpack,
		Domains: convertAll(s.Domains, func(c place.Count) api.DomainCount { return api.DomainCount(c) }),
	}}
}
