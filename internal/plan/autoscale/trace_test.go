package autoscale_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestReadTrace(t *testing.T) {
	trace, err := autoscale.ReadTrace("load.csv", strings.NewReader("seconds,rate\n# a comment\n0,10\n\n1.5, 20\n60,0\n"))
	if err != nil {
		t.Fatal(err)
	}
	for at, want := range map[time.Duration]float64{0: 10, time.Second: 10, 1500 * time.Millisecond: 20, 59 * time.Second: 20, 2 * time.Minute: 0} {
		if got := trace.At(at); got != want {
			t.Errorf("at %s: %g, want %g", at, got, want)
		}
	}
}

func TestBrokenTracesNameTheLine(t *testing.T) {
	for text, want := range map[string]string{
		"":                    `load.csv: needs two lines`,
		"0,1\n":               `load.csv: needs two lines`,
		"0,1\n1\n":            `load.csv:2: want "seconds,requests a second"`,
		"0,1\n0,2\n":          `load.csv:2: 0s is not after the line before it`,
		"0,1\n1,-2\n":         `load.csv:2: "-2" is not a number of requests a second`,
		"0,1\n1,NaN\n":        `load.csv:2: "NaN" is not a number of requests a second`,
		"0,1\nx,2\n":          `load.csv:2: "x" is not a number of seconds`,
		"a,b\nseconds,rate\n": `load.csv:2: "seconds" is not a number of seconds`,
	} {
		_, err := autoscale.ReadTrace("load.csv", strings.NewReader(text))
		if !errors.Is(err, holdfast.ErrInvalid) || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func FuzzReadTrace(f *testing.F) {
	f.Add("0,1\n1,2\n")
	f.Fuzz(func(t *testing.T, text string) {
		trace, err := autoscale.ReadTrace("f", strings.NewReader(text))
		if err != nil {
			return
		}
		for i, p := range trace {
			if p.Rate < 0 || i > 0 && p.At <= trace[i-1].At {
				t.Fatalf("point %d is %v after %v", i, p, trace[max(i-1, 0)])
			}
		}
	})
}
