package holdfast

import (
	"net/netip"
	"time"
)

// Service is the desired state of a service. Its Spec is stored in the release numbered Release.
type Service struct {
	App      string          `json:"app"`
	Name     string          `json:"name"`
	Release  int             `json:"release"`           // desired release
	Stable   int             `json:"stable,omitempty"`  // last release whose rollout completed; the rollback target
	Last     int             `json:"last"`              // highest release number assigned so far
	Scale    *int            `json:"scale,omitempty"`   // replica count set by `scale`; nil defers to the autoscaler or the release
	Auto     AutoscaleStatus `json:"auto,omitzero"`     // used if the release has a Scale
	Stopped  bool            `json:"stopped,omitempty"` // has no replicas until `start` or the next deployment
	Stops    int             `json:"stops,omitempty"`   // number of times it has been stopped
	Paused   bool            `json:"paused,omitempty"`  // the rollout is paused
	Removing bool            `json:"removing,omitempty"`
	Renewed  int             `json:"renewed,omitempty"` // release that does not inherit anonymous volumes from earlier ones
	// Grace applies to replicas stopped by the latest stop, removal or rollout. See Replica.Grace.
	Grace *Duration `json:"grace,omitempty"`
	// HostPaths says which nodes have the bind mount sources of its releases, as of the last deployment. Sorted by path.
	HostPaths []HostPath `json:"hostPaths,omitempty"`

	Rollout      Rollout               `json:"rollout"`
	Backoff      Backoff               `json:"backoff"`
	VIPs         map[string]netip.Addr `json:"vips,omitempty"`         // by network key
	ReadOnlyVIPs map[string]netip.Addr `json:"readOnlyVips,omitempty"` // of a database's standbys, by network key
	Run          JobRun                `json:"run"`                    // for Job
}

// AutoscaleStatus is the autoscaler's latest decision.
type AutoscaleStatus struct {
	Replicas int       `json:"replicas"`
	Reason   string    `json:"reason"` // one line
	Changed  time.Time `json:"changed,omitzero"`
	// Pace is the measured requests per second that one replica serves within the target latency,
	// or 0 if unknown.
	Pace float64 `json:"pace,omitempty"`
	// Spare lists the replicas that are cheapest to stop, cheapest first, as of a decision to scale
	// down.
	Spare []string `json:"spare,omitempty"`
}

// DesiredReplicas returns the replica count of a replicated service whose desired release has the
// given spec. A stopped service has none, and a fleet has this many while it is unused. Otherwise a manual count takes precedence, then the
// autoscaler's, then the spec's. An autoscaled service has at least one during a rollout, so that a
// release cannot become stable without having run.
func (s *Service) DesiredReplicas(spec *Spec) int {
	switch {
	case s.Stopped:
		return 0
	case spec.Fleet != nil:
		return spec.Fleet.Size.Spare(0, 0, 0)
	case s.Scale != nil:
		return *s.Scale
	case spec.Scale == nil:
		return spec.Replicas
	case s.Auto.Changed.IsZero():
		return min(max(spec.Replicas, spec.Scale.Min), spec.Scale.Max)
	}
	if p := s.Rollout.Phase; p == Rolling || p == Monitoring {
		return max(s.Auto.Replicas, 1)
	}
	return s.Auto.Replicas
}

// Phase is the phase of a rollout.
type Phase string

// Phases. A rollout goes Rolling → Monitoring → Done, or through RollingBack to RolledBack, or to Halted.
const (
	Rolling     Phase = "rolling"
	Monitoring  Phase = "monitoring"
	Done        Phase = "done"
	RollingBack Phase = "rolling-back"
	RolledBack  Phase = "rolled-back"
	Halted      Phase = "halted" // failed with failure_action pause
)

// Rollout is the transition from one release to another.
type Rollout struct {
	From    int       `json:"from,omitempty"` // 0: first deploy
	To      int       `json:"to,omitempty"`
	Phase   Phase     `json:"phase,omitempty"`
	Reason  string    `json:"reason,omitempty"` // one line explaining the phase or the failure
	Started time.Time `json:"started,omitzero"`
	Changed time.Time `json:"changed,omitzero"`
	Failed  int       `json:"failed,omitempty"` // replicas of To that failed
	// Canary is set while To serves only some clients, until it is promoted or rolled back.
	Canary *Canary `json:"canary,omitempty"`
}

// Canary selects the clients that a new release serves first. A client that sends Header or Cookie
// is selected unless the value is "never". Of the others, a stable Percent percent are selected by
// address.
type Canary struct {
	Percent int    `json:"percent,omitempty"`
	Header  string `json:"header,omitempty"`
	Cookie  string `json:"cookie,omitempty"`
}

// Backoff delays the replacement of replicas that keep failing, and records why a service is
// waiting.
type Backoff struct {
	Failures   int       `json:"failures,omitempty"` // consecutive
	Until      time.Time `json:"until,omitzero"`
	Reason     string    `json:"reason,omitempty"`
	Since      time.Time `json:"since,omitzero"`       // when the waiting or the failures began
	Lost       bool      `json:"lost,omitempty"`       // the wait will not end without intervention
	NoCapacity bool      `json:"noCapacity,omitempty"` // waiting for a node with capacity
}

// JobRun is the state of a job's triggers.
type JobRun struct {
	Requested int       `json:"requested,omitempty"` // total manual runs requested
	Started   int       `json:"started,omitempty"`   // total manual runs started
	LastFire  time.Time `json:"lastFire,omitzero"`   // last cron time handled
}

// Release is an immutable version of a service.
type Release struct {
	App     string    `json:"app"`
	Service string    `json:"service"`
	Number  int       `json:"number"` // from 1
	Digest  string    `json:"digest"` // of Spec; equal specs have equal digests
	Spec    Spec      `json:"spec"`
	Created time.Time `json:"created"`
	Note    string    `json:"note,omitempty"` // "deployed", "rollback to 3", …
	Outcome Phase     `json:"outcome,omitempty"`
	// Previous is the release that was stable when this one was created; 0 if none was.
	Previous int `json:"previous,omitempty"`
}
