package autoscale

import (
	"fmt"
	"time"

	"github.com/robfig/cron/v3"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// bounds are the minimum and maximum replica counts at one moment.
type bounds struct {
	min, max int
	cron     string // the schedule that set them; "" for the policy's own
}

func (b bounds) clamp(n int) int { return min(max(n, b.min), b.max) }

func (b bounds) why() string {
	text := fmt.Sprintf("between %d and %d", b.min, b.max)
	if b.cron != "" {
		text += fmt.Sprintf(" by schedule %q", b.cron)
	}
	return text
}

// bounds returns p's bounds at now, as overridden by the active schedules. If schedules conflict,
// the last one wins.
func (h *History) bounds(p *holdfast.Scale, now time.Time) bounds {
	b := bounds{min: p.Min, max: p.Max}
	for i := range p.Schedules {
		s := &p.Schedules[i]
		if !h.periods[i].runs(now) {
			continue
		}
		if s.Min != nil {
			b.min, b.max = *s.Min, max(b.max, *s.Min)
		}
		if s.Max != nil {
			b.min, b.max = min(b.min, *s.Max), *s.Max
		}
		b.cron = s.Cron
	}
	return b
}

// period is the current or next active period of a schedule. It is expensive to compute, so it is
// cached until it ends.
type period struct {
	schedule cron.Schedule
	length   time.Duration
	begin    time.Time
	found    time.Time // when begin was computed; the wall clock may go back
}

func newPeriod(s *holdfast.ScaleSchedule) period {
	schedule, err := ParseCron(s.Cron, s.Timezone)
	if err != nil {
		return period{} // rejected when the Compose file was loaded
	}
	return period{schedule: schedule, length: time.Duration(s.For)}
}

// advance finds the period that contains or follows now.
func (p *period) advance(now time.Time) {
	if p.schedule == nil || now.Before(p.begin.Add(p.length)) && !now.Before(p.found) {
		return
	}
	p.found = now.Round(0)
	if p.begin = p.schedule.Next(now.Add(-p.length)); p.begin.IsZero() {
		p.schedule = nil // it never begins
	}
}

func (p *period) runs(now time.Time) bool { return !p.begin.IsZero() && !p.begin.After(now) }

// ParseCron parses the start time of a schedule: five fields, or a descriptor such as @daily.
func ParseCron(text, timezone string) (cron.Schedule, error) {
	if timezone != "" {
		text = "CRON_TZ=" + timezone + " " + text
	}
	s, err := cron.ParseStandard(text)
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "cron %q: %w", text, err)
	}
	return s, nil
}
