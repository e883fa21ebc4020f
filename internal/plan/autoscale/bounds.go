package autoscale

import (
	"fmt"
	"time"

	"github.com/robfig/cron/v3"

	"github.com/holdfast/holdfast"
)

// bounds are the fewest and the most replicas at one moment.
type bounds struct {
	min, max int
	cron     string // of the schedule that they are by; "": they are the policy's own
}

func (b bounds) clamp(n int) int { return min(max(n, b.min), b.max) }

func (b bounds) why() string {
	text := fmt.Sprintf("between %d and %d", b.min, b.max)
	if b.cron != "" {
		text += fmt.Sprintf(" by schedule %q", b.cron)
	}
	return text
}

// bounds returns p's bounds at now: its own, or those of the schedules that have begun and not ended. Where these leave no
// number, the last in p goes before.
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

// period is the time that a schedule runs, or will run next. To find it takes a while, so it is kept until it is over.
type period struct {
	schedule cron.Schedule
	length   time.Duration
	begin    time.Time
}

func newPeriod(s *holdfast.ScaleSchedule) period {
	schedule, err := ParseCron(s.Cron, s.Timezone)
	if err != nil {
		return period{} // refused when the Compose file was read
	}
	return period{schedule: schedule, length: time.Duration(s.For)}
}

// look finds the period that now is in or before.
func (p *period) look(now time.Time) {
	if p.schedule == nil || now.Before(p.begin.Add(p.length)) {
		return
	}
	if p.begin = p.schedule.Next(now.Add(-p.length)); p.begin.IsZero() {
		p.schedule = nil // it never begins
	}
}

func (p *period) runs(now time.Time) bool { return !p.begin.IsZero() && !p.begin.After(now) }

// ParseCron reads the beginning of a schedule: five fields, or @daily and its like.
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
