package validate

import (
	"encoding/json"
	"regexp"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Limits of fleets and allocation requests.
const (
	maxAnnotationBytes = 16 << 10
	maxAllocationWait  = holdfast.Duration(10 * time.Minute)
)

var allocationID = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.:-]{0,127}$`)

func fleet(at At, s *holdfast.Spec) {
	f, in := s.Fleet, at.Key("x-holdfast", "fleet")
	if f == nil {
		return
	}
	in.Key("sdk").oneOf("SDK", f.SDK, holdfast.AgonesSDK)
	between(in.Key("max"), f.Size.Max, 1, MaxReplicas)
	between(in.Key("min"), f.Size.Min, 0, max(f.Size.Max, 1))
	between(in.Key("buffer"), f.Size.Buffer, 0, max(f.Size.Max, 1))
	between(in.Key("capacity"), f.Capacity, 0, MaxCount)
	notNegative(in, f.JoinTimeout, f.IdleTimeout, f.HealthTimeout)
	between(in.Key("labels"), len(f.Labels), 0, holdfast.MaxGameLabels)
	for _, key := range sortedKeys(f.Labels) {
		in.Key("labels", key).problem(holdfast.GameLabelProblem(key, f.Labels[key]))
	}
	if s.Mode != holdfast.Replicated || s.Database != nil || s.Static != nil {
		in.bad("only a replicated service that is neither a database nor a static site can be a fleet")
		return
	}
	fleetCounters(in, f)
	fleetPorts(at, s)
	for _, c := range []struct {
		refused bool
		at      At
		why     string
	}{
		{s.Scale != nil, at.Key("x-holdfast", "scale"), "a fleet grows with its allocations: use its buffer, min and max instead"},
		{s.Update.Canary != nil, at.Key("x-holdfast", "canary"), "a fleet cannot have a canary: deploy a second fleet with other labels"},
		{s.Restart.Condition == "none" || s.Restart.Condition == "on-failure" || s.Restart.MaxAttempts > 0, at.Key("restart"), "a fleet always replaces its servers: remove the restart policy"},
		{len(s.Ports)+len(s.Routes) == 0, in, "players cannot reach the servers: publish a port range, or add a route"},
		{f.SDK == "" && f.HealthTimeout != 0, in.Key("health_timeout"), "requires sdk: agones; without it, use a health check"},
		{s.Sessions != nil && !suitsFleet(s.Sessions), at.Key("x-holdfast", "sessions"), "players reach a fleet's servers by port or path: use shared or owned sessions, without by, resume and hand_over"},
	} {
		if c.refused {
			c.at.bad("%s", c.why)
		}
	}
}

// suitsFleet reports whether s needs no session routing.
func suitsFleet(s *holdfast.Sessions) bool {
	return s.Mode == holdfast.SharedSessions || s.Mode == holdfast.OwnedSessions && s.By.Generate && !s.Resume && s.HandOver == 0
}

func fleetCounters(at At, f *holdfast.Fleet) {
	between(at.Key("counters"), len(f.Counters)+len(f.Lists), 0, holdfast.MaxGameCounters)
	for _, name := range sortedKeys(f.Counters) {
		c, in := f.Counters[name], at.Key("counters", name)
		counterName(in, f, name)
		if c.Count < 0 || c.Count > c.Capacity {
			in.bad("count must be between 0 and its capacity")
		}
	}
	for _, name := range sortedKeys(f.Lists) {
		in := at.Key("lists", name)
		counterName(in, f, name)
		between(in.Key("capacity"), f.Lists[name].Capacity, 0, holdfast.MaxListCapacity)
		if _, taken := f.Counters[name]; taken || f.Lists[name].Count != 0 {
			in.bad("a list starts empty, and needs a name that no counter has")
		}
	}
}

func counterName(at At, f *holdfast.Fleet, name string) {
	switch {
	case f.SDK == "":
		at.bad("requires sdk: agones; to share servers without it, set capacity")
	case name == holdfast.ClientsCounter:
		at.bad("is the name of the built-in counter of connections: choose another")
	default:
		at.problem(holdfast.GameLabelProblem(name, ""))
	}
}

// fleetPorts checks that each port and route can lead to one particular server.
func fleetPorts(at At, s *holdfast.Spec) {
	for _, p := range s.Ports {
		if p.Mode == "host" {
			at.Key("ports").bad("a fleet counts its players at the gateways: publish port %d in mode ingress", p.Target)
		} else if !p.PerReplica {
			at.Key("ports").bad("each server of a fleet needs its own port: publish a range, such as \"7000-7099:%d/%s\"", p.Target, p.Protocol)
		}
	}
	for _, r := range s.Routes {
		if r.Exact || r.Regexp != "" || r.Rewrite != nil || r.Redirect != nil || strings.HasPrefix(r.Host, "*") {
			at.Key("x-holdfast", "route").bad("a fleet's server is at the route's path plus its slot: remove exact, regexp, rewrite, redirect and wildcard hosts")
		}
	}
}

// Allocation returns ErrInvalid if id or r is malformed.
func Allocation(id string, r *holdfast.AllocationRequest) error {
	stored, _ := json.Marshal(r) // it cannot fail
	size, why := len(stored), ""
	switch {
	case !allocationID.MatchString(id) || strings.HasPrefix(id, holdfast.AutomaticAllocation):
		why = "the ID must have up to 128 letters, digits and . _ : -, and not start with " + holdfast.AutomaticAllocation
	case r.Counter == "" && r.Amount != 0:
		why = "an amount needs a counter"
	case r.Counter != "" && (r.Amount < 1 || r.Amount > MaxCount):
		why = "the amount must be between 1 and 1000000"
	case r.Wait != nil && (*r.Wait < 0 || *r.Wait > maxAllocationWait):
		why = "wait must be between 0s and " + maxAllocationWait.String()
	case size > maxAnnotationBytes:
		why = "its labels and annotations are larger than 16 KiB"
	default:
		return nil
	}
	return holdfast.Errorf(holdfast.ErrInvalid, "allocation %q: %s", id, why)
}
