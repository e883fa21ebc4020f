package api

import (
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// VerdictState is the outcome of waiting for a service.
type VerdictState string

// The states of a Verdict.
const (
	VerdictPending VerdictState = "pending" // keep waiting
	VerdictReached VerdictState = "reached" // the service is as requested, or waiting would not help
	VerdictFailed  VerdictState = "failed"  // the change did not succeed
)

// Verdict says whether a service has reached its desired state. In a RolloutStatus it refers to the watched change.
// Elsewhere it assumes that the service was not changed, and is never VerdictFailed.
type Verdict struct {
	State   VerdictState `json:"state" enum:"pending,reached,failed"`
	Reason  string       `json:"reason,omitempty" doc:"Why it failed, is delayed, or was left as it is"`
	Message string       `json:"message,omitempty" doc:"If it failed: a full error message that names the service"`
}

// RolloutRequest identifies the change that Client.WatchRollout follows.
type RolloutRequest struct {
	After   int64             // revision of the change; older states are not sent
	Before  []ServiceBaseline // the services before the change; those not listed count as new
	Started bool              // succeed once replicas have started, without waiting for readiness
	Healthy bool              // fail if a running replica is unhealthy
}

// ServiceBaseline is the state of a service before a change. The server compares it with the state afterwards to find what changed.
type ServiceBaseline struct {
	Name    string         `json:"name"`
	Release int            `json:"release,omitempty"`
	Desired int            `json:"desired,omitempty" doc:"Desired number of replicas"`
	Stopped bool           `json:"stopped,omitempty"`
	Phase   holdfast.Phase `json:"phase,omitempty" doc:"Phase of its rollout"`
	Started time.Time      `json:"started,omitzero" doc:"Start of its rollout"`
}

// Baseline returns the value for RolloutRequest.Before. Call it on a view that was read before the change.
func (v AppView) Baseline() []ServiceBaseline {
	var out []ServiceBaseline
	for _, s := range v.Services {
		out = append(out, ServiceBaseline{
			Name: s.Name, Release: s.Release, Desired: s.Desired, Stopped: s.Stopped, Phase: s.Rollout.Phase, Started: s.Rollout.Started,
		})
	}
	return out
}

// RolloutStatus is the progress of a change to an app. The change succeeded if Done is set and there are no Failures.
type RolloutStatus struct {
	App      AppView          `json:"app" doc:"Each service's verdict refers to this change"`
	Done     bool             `json:"done" doc:"No service is pending"`
	Failures []RolloutFailure `json:"failures,omitempty"`
}

// RolloutFailure is a service for which a change failed.
type RolloutFailure struct {
	Service string `json:"service"`
	Message string `json:"message"`
}
