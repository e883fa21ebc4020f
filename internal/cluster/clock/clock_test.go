package clock

import (
	"testing"
	"time"
)

func TestChoose(t *testing.T) {
	const h, s = time.Hour, time.Second
	right := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	for _, c := range []struct {
		name        string
		steady, own time.Duration
		others      []time.Duration
		sole        bool
		want        time.Duration
	}{
		{"all agree", 0, s, []time.Duration{-s, 0}, false, s},
		{"a jump before any reading", 0, 5 * h, nil, false, 0},
		{"a jump back", 0, -5 * h, []time.Duration{-s, -s}, false, 0},
		{"a jump while a member is dead", 0, 5 * h, []time.Duration{-s}, false, 0},
		{"the only other live member jumps", 0, 0, []time.Duration{5 * h}, false, 0},
		{"a start on a wrong clock", 5 * h, 5 * h, []time.Duration{-s, 0}, false, -s},
		{"that clock is corrected", 5 * h, 0, []time.Duration{-s}, false, 0},
		{"most clocks are corrected", 0, 5 * h, []time.Duration{0, 5 * h}, false, 5 * h},
		{"a worker of one member", 5 * h, 5 * h, []time.Duration{-s}, true, -s},
	} {
		var others []time.Time
		for _, d := range c.others {
			others = append(others, right.Add(d))
		}
		if got := choose(right.Add(c.steady), right.Add(c.own), others, c.sole).Sub(right); got != c.want {
			t.Errorf("%s: off by %s, want %s", c.name, got, c.want)
		}
	}
}
