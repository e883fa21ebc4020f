package autoscale

import (
	"bufio"
	"io"
	"math"
	"math/rand/v2"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Trace is a request rate over time, in requests per second. Each rate holds until the next point.
type Trace []Point

// Point is where a trace changes.
type Point struct {
	At   time.Duration
	Rate float64
}

// Length is the time of the last point.
func (t Trace) Length() time.Duration {
	if len(t) == 0 {
		return 0
	}
	return t[len(t)-1].At
}

// At returns the load at d.
func (t Trace) At(d time.Duration) float64 {
	i := sort.Search(len(t), func(i int) bool { return t[i].At > d })
	if i == 0 {
		return 0
	}
	return t[i-1].Rate
}

// maxTrace is the maximum number of points in a trace.
const maxTrace = 10_000_000

// ReadTrace parses lines of the form "seconds,requests per second", in increasing time order. It
// skips empty lines, # comments and a header line. name identifies the input in errors.
func ReadTrace(name string, r io.Reader) (Trace, error) {
	var t Trace
	lines := bufio.NewScanner(r)
	for n := 1; lines.Scan(); n++ {
		text := strings.TrimSpace(lines.Text())
		if text == "" || text[0] == '#' {
			continue
		}
		p, err := readPoint(text)
		switch {
		case err != "" && n == 1 && strings.ContainsFunc(text, func(r rune) bool { return r >= 'a' && r <= 'z' }):
			continue
		case err != "":
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "%s:%d: %s", name, n, err)
		case len(t) > 0 && p.At <= t.Length():
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "%s:%d: %s is not after the line before it: sort the file by time", name, n, p.At)
		case len(t) == maxTrace:
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "%s:%d: more than %d lines: use a shorter trace", name, n, maxTrace)
		}
		t = append(t, p)
	}
	if err := lines.Err(); err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "read trace %s: %w", name, err)
	}
	if len(t) < 2 {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, `%s: needs two lines "seconds,requests a second" or more`, name)
	}
	return t, nil
}

// readPoint parses one line. It returns an error message, or "".
func readPoint(text string) (Point, string) {
	first, second, ok := strings.Cut(text, ",")
	if !ok {
		return Point{}, `want "seconds,requests a second"`
	}
	at, err := strconv.ParseFloat(strings.TrimSpace(first), 64)
	if err != nil || !(at >= 0 && at < 1e9) {
		return Point{}, strconv.Quote(first) + " is not a number of seconds"
	}
	rate, err := strconv.ParseFloat(strings.TrimSpace(second), 64)
	if err != nil || !(rate >= 0 && rate < 1e12) {
		return Point{}, strconv.Quote(second) + " is not a number of requests a second"
	}
	return Point{At: time.Duration(at * float64(time.Second)), Rate: rate}, ""
}

// Sine returns a trace of the given length that oscillates between low and high once per period.
func Sine(low, high float64, period, length time.Duration) Trace {
	var t Trace
	for at := time.Duration(0); at <= length; at += time.Second {
		phase := 2 * math.Pi * float64(at) / float64(period)
		t = append(t, Point{at, low + (high-low)*(1-math.Cos(phase))/2})
	}
	return t
}

// Spikes returns a trace of the given length at rate base with 10% noise. Every few minutes it
// jumps to between high/2 and high for up to two minutes. Equal seeds give equal traces.
func Spikes(base, high float64, length time.Duration, seed uint64) Trace {
	random := rand.New(rand.NewPCG(seed, 0))
	var t Trace
	var until, next time.Duration
	level := base
	next = time.Duration(60+random.IntN(240)) * time.Second
	for at := time.Duration(0); at <= length; at += time.Second {
		if at >= next {
			level = high * (0.5 + random.Float64()/2)
			until = at + time.Duration(10+random.IntN(110))*time.Second
			next = until + time.Duration(60+random.IntN(540))*time.Second
		}
		if at >= until {
			level = base
		}
		t = append(t, Point{at, level * (1 + (random.Float64()-0.5)/5)})
	}
	return t
}
