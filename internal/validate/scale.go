package validate

import (
	"net/url"
	"slices"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func scale(at At, s *holdfast.Spec) {
	c := s.Scale
	if c == nil {
		return
	}
	switch {
	case s.Mode == holdfast.Job:
		at.bad("a job cannot be autoscaled: it runs when it is triggered")
		return
	case s.Mode == holdfast.Global:
		at.bad("a global service has one replica on each node: remove either scale or mode: global")
		return
	}
	between(at.Key("min"), c.Min, 0, MaxReplicas)
	between(at.Key("max"), c.Max, 1, MaxReplicas)
	between(at.Key("limit"), c.Limit, 0, MaxCount)
	between(at.Key("tolerance"), c.Tolerance, 0, 100)
	at.Key("hold").Duration(c.Hold)
	if c.Max < c.Min {
		at.Key("max").bad("%d is below min, %d", c.Max, c.Min)
	}
	if c.Use > 1 {
		at.Key("use").bad("must be at most 100%%")
	}
	if c.Burst > c.Window {
		at.Key("burst").bad("is longer than window")
	}
	if c.Use <= 0 || min(c.Window, c.Burst, c.Down, c.Idle) <= 0 {
		at.bad("use, window, burst, down and idle must be above 0")
	}
	for key, rate := range map[string]float64{"up_rate": c.UpRate, "down_rate": c.DownRate} {
		if rate <= 1 {
			at.Key(key).bad("must be above 1: it is the largest factor by which the number of replicas changes")
		}
	}
	HTTPURL(at.Key("webhook"), c.Webhook)
	signals(at.Key("target"), s)
	for i, one := range c.Schedules {
		schedule(at.Key("schedule", i), one, c.Min, c.Max)
	}
}

func signals(at At, spec *holdfast.Spec) {
	signals := spec.Scale.Signals
	if len(signals) == 0 {
		at.bad("needs at least one of in_flight, rate, latency, cpu, memory, connections, sessions and external")
		return
	}
	if x := spec.Sessions; (x == nil || x.Mode != holdfast.SharedSessions && x.Mode != holdfast.OwnedSessions) &&
		slices.ContainsFunc(signals, func(s holdfast.Signal) bool { return s.Kind == holdfast.Live }) {
		at.Key("sessions").bad("only shared or owned sessions are counted: set x-holdfast.sessions")
	}
	if res := spec.Resources; res.MemoryBytes == 0 && res.ReservedMemBytes == 0 &&
		slices.ContainsFunc(signals, func(s holdfast.Signal) bool { return s.Kind == holdfast.Memory }) {
		at.Key("memory").bad("needs a memory size to compare with: set deploy.resources.limits.memory or reservations.memory")
	}
	for _, s := range signals {
		at.oneOf("signal", string(s.Kind), "in_flight", "rate", "latency", "cpu", "memory", "connections", "sessions", "external")
		in := at.Key(string(s.Kind))
		if !(s.Target > 0 && s.Target < 1e12) {
			in.bad("must be a number above 0")
		}
		HTTPURL(in, s.URL)
	}
}

func schedule(at At, s holdfast.ScaleSchedule, lowest, most int) {
	if cronProblem(s.Cron) != "" || !isTimezone(s.Timezone) {
		at.Key("cron").bad(`%q with timezone %q is not a valid schedule: write five fields, such as "0 8 * * 1-5"`, s.Cron, s.Timezone)
	}
	if s.For <= 0 {
		at.bad("needs for: how long it lasts, such as 10h")
	}
	if s.Min != nil {
		lowest = *s.Min
		between(at.Key("min"), lowest, 0, MaxReplicas)
	}
	if s.Max != nil {
		most = *s.Max
		between(at.Key("max"), most, 1, MaxReplicas)
	}
	switch {
	case s.Min == nil && s.Max == nil:
		at.bad("needs min, max or both")
	case most < lowest && s.Max != nil:
		at.Key("max").bad("%d is below min, %d: set min in this entry too", most, lowest)
	case most < lowest:
		at.Key("min").bad("%d is above max, %d: set max in this entry too", lowest, most)
	}
}

// HTTPURL checks that text is an HTTP or HTTPS URL, or "".
func HTTPURL(at At, text string) {
	if text == "" {
		return
	}
	if u, err := url.Parse(text); err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		at.bad("%q is not an http or https URL", text)
	}
}
