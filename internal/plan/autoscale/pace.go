package autoscale

import (
	"math"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// pace estimates the requests per second that one replica can serve within the target latency. It
// is learned while responses are too slow, which turns Latency into a Rate signal with a learned
// target. Latency alone would not work: while responses are fast, it does not show how many
// replicas would suffice.
type pace struct {
	responses, slow window    // per second
	ready           int       // ready replicas
	since           time.Time // when ready last changed
	late            time.Time // since when too many responses are slow; zero if they are not
	learned         float64   // responses per second per replica during that time; 0 if never
	at              time.Time // when learned was set
}

const (
	slowShare      = 0.05 // fraction of responses that may exceed the target
	priorResponses = 50   // fast responses added to each sample, so that a few slow ones prove nothing
	// estimateTTL is how long the estimate is used unchanged. After that it grows by a factor of
	// growthPerMinute until responses are slow again, because requests may have become cheaper, or
	// load may not have been the cause.
	estimateTTL     = 10 * time.Minute
	growthPerMinute = 1.2
)

// learn adds a sample with slow late responses per second. It learns only from ticks that were slow
// from their start, since replicas were below capacity in the others.
func (l *pace) learn(p *holdfast.Scale, now time.Time, s Sample, slow float64) {
	l.responses.add(now, s.Answers)
	l.slow.add(now, slow)
	if s.Ready != l.ready {
		l.ready, l.since, l.late = s.Ready, now, time.Time{} // data for another replica count does not apply
	}
	switch so := now.Sub(l.since); {
	case l.ready == 0 || so < Tick:
	case slow <= slowShare*s.Answers && (s.Answers > 0 || s.Open == 0): // the replicas are no longer overloaded
		l.late = time.Time{}
	case !l.tooSlow(min(time.Duration(p.Burst), so), min(time.Duration(p.Window), so)):
		l.late = time.Time{}
	case l.late.IsZero():
		l.late = now
	case now.Sub(l.late) >= Tick && slow > 0:
		l.learned, l.at = l.responses.mean(now.Sub(l.late))/float64(l.ready), now
	}
}

// tooSlow reports whether too many responses were slow during the last short. It extends that
// period, up to long, until it contains enough responses.
func (l *pace) tooSlow(short, long time.Duration) bool {
	for short < long && l.responses.mean(short)*short.Seconds() < priorResponses {
		short = min(2*short, long)
	}
	return l.slow.mean(short)*short.Seconds() > slowShare*(l.responses.mean(short)*short.Seconds()+priorResponses)
}

// capacity returns the requests per second that one replica can serve, or +Inf if no overload has
// been seen.
func (l *pace) capacity(now time.Time) float64 {
	if l.learned == 0 {
		return math.Inf(1)
	}
	return l.learned * math.Pow(growthPerMinute, max(now.Sub(l.at)-estimateTTL, 0).Minutes())
}
