package compose

import (
	"cmp"
	"slices"
	"time"

	"github.com/compose-spec/compose-go/v2/types"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// health sets both probes from healthcheck, and then overrides them from x-holdfast.health.
func (e *entry) health() {
	if h := e.c.HealthCheck; h != nil {
		if p := e.healthcheck(h); p != nil {
			e.spec.Health = holdfast.Health{Readiness: p, Liveness: new(*p)}
		} else {
			e.spec.Health.Disabled = true
		}
	}
	if e.x.Readiness != nil {
		e.spec.Health.Readiness = e.x.Readiness
	}
	if e.x.Liveness != nil {
		e.spec.Health.Liveness = e.x.Liveness
	}
}

// healthcheck reads the healthcheck section. Without a test, it adjusts the image's check, which
// supplies the fields left at zero. With a test, the defaults supply them.
func (e *entry) healthcheck(h *types.HealthCheckConfig) *holdfast.Probe {
	if h.Disable || len(h.Test) > 0 && h.Test[0] == "NONE" {
		return nil
	}
	p := &holdfast.Probe{Exec: e.healthTest(h.Test)}
	interval := func(key string, d *types.Duration, to *holdfast.Duration, value holdfast.Duration) {
		set := d != nil && *d != 0
		if set {
			e.rules("healthcheck", key).Duration(holdfast.Duration(*d))
			*to = holdfast.Duration(*d)
			set = *d > 0
		}
		fill(e, "health."+key, to, value, set || len(h.Test) == 0)
	}
	interval("interval", h.Interval, &p.Interval, defaultInterval)
	interval("timeout", h.Timeout, &p.Timeout, defaultTimeout)
	interval("start_period", h.StartPeriod, &p.StartPeriod, defaultStartPeriod)
	interval("start_interval", h.StartInterval, &p.StartInterval, defaultStartInterval)
	if h.Retries != nil {
		p.Retries = int(min(*h.Retries, validate.MaxRetries))
	}
	fill(e, "health.retries", &p.Retries, defaultRetries, p.Retries > 0 || len(h.Test) == 0)
	return p
}

func (e *entry) healthTest(test types.HealthCheckTest) []string {
	switch {
	case len(test) == 0:
		return nil
	case len(test) == 1:
		e.bad(at("healthcheck", "test"), "needs a command after %s", test[0])
		return nil
	case test[0] == "CMD":
		return test[1:]
	case test[0] == "CMD-SHELL":
		return append([]string{"/bin/sh", "-c"}, test[1:]...) // as in Docker, further strings become the shell's $0, $1 and so on
	}
	e.bad(at("healthcheck", "test"), "must start with CMD, CMD-SHELL or NONE, not %q", test[0])
	return nil
}

// ImageHealth returns the health checks for a service that defines none, from its image's HEALTHCHECK. Unset fields get the
// healthcheck defaults. Without a test, or with NONE, it returns the zero value.
func ImageHealth(c v1.Config) holdfast.Health {
	h := cmp.Or(c.Healthcheck, &v1.HealthConfig{})
	test, shell := h.Test, c.Shell
	p := holdfast.Probe{Interval: holdfast.Duration(h.Interval), Timeout: holdfast.Duration(h.Timeout), StartPeriod: holdfast.Duration(h.StartPeriod), Retries: h.Retries}
	switch {
	case len(test) > 1 && test[0] == "CMD":
		p.Exec = test[1:]
	case len(test) > 1 && test[0] == "CMD-SHELL":
		if len(shell) == 0 {
			shell = []string{"/bin/sh", "-c"}
		}
		p.Exec = append(slices.Clone(shell), test[1:]...)
	default:
		return holdfast.Health{}
	}
	for _, d := range []struct {
		field    *holdfast.Duration
		fallback holdfast.Duration
	}{
		{&p.Interval, defaultInterval},
		{&p.Timeout, defaultTimeout},
		{&p.StartPeriod, defaultStartPeriod},
		{&p.StartInterval, defaultStartInterval},
	} {
		if *d.field <= 0 {
			*d.field = d.fallback
		}
	}
	if p.Retries <= 0 {
		p.Retries = defaultRetries
	}
	return holdfast.Health{Readiness: &p, Liveness: new(p)}
}

// deadline is how long a new replica may take to become ready.
func deadline(p *holdfast.Probe) holdfast.Duration {
	if p == nil {
		return defaultDeadline
	}
	need := p.StartPeriod + holdfast.Duration(time.Duration(p.Retries)*p.Interval.Std())
	return max(defaultDeadline, need)
}
