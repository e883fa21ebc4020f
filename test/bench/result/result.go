// Package result records benchmark results for test/bench/report.
package result

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
)

// Env names the file that Record appends to, one JSON object per line. `make run SUITE=bench` sets it.
const Env = "BENCH_RESULTS"

// Result is one measured value. Results with the same Workload and Unit come from one run and can
// be compared.
type Result struct {
	Workload string  `json:"workload"`
	Unit     string  `json:"unit"`
	Program  string  `json:"program"`
	Value    float64 `json:"value"`
}

// Record appends a result, rounded to three decimals, to the file in Env. It does nothing if Env is
// unset, and exits the program if the file cannot be written.
func Record(workload, unit, program string, value float64) {
	path := os.Getenv(Env)
	if path == "" {
		return
	}
	if err := appendTo(path, Result{workload, unit, program, math.Round(value*1000) / 1000}); err != nil {
		fmt.Fprintln(os.Stderr, "record a result:", err)
		os.Exit(1)
	}
}

func appendTo(path string, r Result) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	if err := json.NewEncoder(f).Encode(r); err != nil {
		f.Close()
		return err
	}
	return f.Close()
}

// Median returns the median of one figure of the samples.
func Median[S any, F cmp.Ordered](samples []S, figure func(S) F) F {
	sorted := slices.SortedFunc(slices.Values(samples), func(a, b S) int { return cmp.Compare(figure(a), figure(b)) })
	return figure(sorted[len(sorted)/2])
}

// LoadAverage returns the machine's load over the last minute.
func LoadAverage() string {
	text, _ := os.ReadFile("/proc/loadavg")
	minute, _, _ := strings.Cut(string(text), " ")
	return cmp.Or(minute, "unknown")
}
