package autoscale

import (
	"math"
	"time"

	"github.com/holdfast/holdfast"
)

// pace is how many requests a second one replica can answer in time. Nothing tells that beforehand, so it is learned when
// answers take too long: Latency is a Rate whose target is found out. Replicas then follow the requests that come; as long
// as answers are quick, the time that they take does not tell how many replicas would do.
type pace struct {
	answers, slow window    // a second
	ready         int       // replicas that give them
	since         time.Time // since when there are so many
	late          time.Time // since when too many answers are slow; zero: they are not
	learned       float64   // answers a second of one replica while they were; 0: they never were
	at            time.Time // when that was
}

const (
	slowShare = 0.05 // of the answers may take longer than the target
	doubt     = 50   // answers in time that are added to those that came, so that a handful proves nothing
	// trust is for how long what was learned is taken as it is. The requests may be lighter since, or something else than the
	// load was slow: then each replica is given more, bolder times as much each minute, until answers take too long again.
	trust  = 10 * time.Minute
	bolder = 1.2
)

// learn takes in a sample, with slow answers a second. It learns from a tick that was too slow from its beginning: in one
// that was not, replicas had less to do than they can.
func (l *pace) learn(p *holdfast.Scale, now time.Time, s Sample, slow float64) {
	l.answers.add(now, s.Answers)
	l.slow.add(now, slow)
	if s.Ready != l.ready {
		l.ready, l.since, l.late = s.Ready, now, time.Time{} // what fewer or more did tells nothing of these
	}
	switch so := now.Sub(l.since); {
	case l.ready == 0 || so < Tick:
	case slow <= slowShare*s.Answers && (s.Answers > 0 || s.Open == 0): // whatever was before, they have less to do now
		l.late = time.Time{}
	case !l.tooSlow(min(time.Duration(p.Burst), so), min(time.Duration(p.Window), so)):
		l.late = time.Time{}
	case l.late.IsZero():
		l.late = now
	case now.Sub(l.late) >= Tick && slow > 0:
		l.learned, l.at = l.answers.mean(now.Sub(l.late))/float64(l.ready), now
	}
}

// tooSlow judges the answers of the last short, or, where those were few, of as much longer as has enough, up to the last long.
func (l *pace) tooSlow(short, long time.Duration) bool {
	for short < long && l.answers.mean(short)*short.Seconds() < doubt {
		short = min(2*short, long)
	}
	return l.slow.mean(short)*short.Seconds() > slowShare*(l.answers.mean(short)*short.Seconds()+doubt)
}

// most returns how many requests a second one replica can take; infinitely many while none were too many.
func (l *pace) most(now time.Time) float64 {
	if l.learned == 0 {
		return math.Inf(1)
	}
	return l.learned * math.Pow(bolder, max(now.Sub(l.at)-trust, 0).Minutes())
}
