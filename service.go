package holdfast

import (
	"net/netip"
	"time"
)

// Service is what is wanted of one service now. Its Spec is that of release Release.
type Service struct {
	App      string `json:"app"`
	Name     string `json:"name"`
	Release  int    `json:"release"`           // wanted
	Stable   int    `json:"stable,omitempty"`  // last release whose rollout completed; where a rollback goes
	Last     int    `json:"last"`              // highest release number ever given
	Scale    *int   `json:"scale,omitempty"`   // replicas set by `scale`; nil: the load's or the release's
	Auto     Auto   `json:"auto,omitzero"`     // for a release with a Scale
	Stopped  bool   `json:"stopped,omitempty"` // has no replicas until `start` or the next deployment
	Stops    int    `json:"stops,omitempty"`   // how often it was stopped
	Paused   bool   `json:"paused,omitempty"`  // the rollout waits
	Removing bool   `json:"removing,omitempty"`
	Renewed  int    `json:"renewed,omitempty"` // release that inherits no anonymous volumes from those before it
	// Grace is for replicas that end because of the last stop, removal or rollout: see Replica.Grace.
	Grace *Duration `json:"grace,omitempty"`
	// HostPaths says which nodes have the bind mount sources of its releases, as of the last deployment. Sorted by path.
	HostPaths []HostPath `json:"hostPaths,omitempty"`

	Rollout Rollout               `json:"rollout"`
	Backoff Backoff               `json:"backoff"`
	VIPs    map[string]netip.Addr `json:"vips,omitempty"` // by network key
	Run     JobRun                `json:"run"`            // for Job
}

// Auto is what the autoscaler last decided.
type Auto struct {
	Replicas int       `json:"replicas"`
	Reason   string    `json:"reason"` // one line
	Changed  time.Time `json:"changed,omitzero"`
	// Pace is how many requests a second one replica was found to answer within the target latency; 0: not known.
	Pace float64 `json:"pace,omitempty"`
	// Spare are the replicas that cost least to lose, the cheapest first, as of a decision for fewer.
	Spare []string `json:"spare,omitempty"`
}

// Wanted returns how many replicas of a replicated service there are to be, where spec is the wanted release's: none while it is
// stopped; else what people set goes first, then what the load asked for, then what spec begins with. A release that is being
// rolled out has one at least, whatever the load: else it would count as stable without ever having run.
func (s *Service) Wanted(spec *Spec) int {
	switch {
	case s.Stopped:
		return 0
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

// Phase of a rollout.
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

// Rollout is the way from one release to another.
type Rollout struct {
	From    int       `json:"from,omitempty"` // 0: first deploy
	To      int       `json:"to,omitempty"`
	Phase   Phase     `json:"phase,omitempty"`
	Reason  string    `json:"reason,omitempty"` // one line: why it failed or is where it is
	Started time.Time `json:"started,omitzero"`
	Changed time.Time `json:"changed,omitzero"`
	Failed  int       `json:"failed,omitempty"` // replicas of To that failed
	// Canary is set while To serves a part of the clients only, until it is promoted or rolled back.
	Canary *Canary `json:"canary,omitempty"`
}

// Canary says which clients a new release serves first: those that send Header or Cookie with another value than "never",
// and of those that send neither Percent of 100 by their address, the same ones each time.
type Canary struct {
	Percent int    `json:"percent,omitempty"`
	Header  string `json:"header,omitempty"`
	Cookie  string `json:"cookie,omitempty"`
}

// Backoff delays replacements of a service whose replicas keep failing, and says why it waits.
type Backoff struct {
	Failures int       `json:"failures,omitempty"` // in a row
	Until    time.Time `json:"until,omitzero"`
	Reason   string    `json:"reason,omitempty"`
	Since    time.Time `json:"since,omitzero"`   // since when it waits or fails
	Lost     bool      `json:"lost,omitempty"`   // what it waits for does not come by itself
	NoRoom   bool      `json:"noRoom,omitempty"` // it waits for a node with room
}

// JobRun is the state of a job's triggers.
type JobRun struct {
	Requested int       `json:"requested,omitempty"` // runs asked for by hand since the start
	Started   int       `json:"started,omitempty"`   // runs started by hand
	LastFire  time.Time `json:"lastFire,omitzero"`   // last cron fire handled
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
