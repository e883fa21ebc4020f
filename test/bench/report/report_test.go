package main

import (
	"os"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/test/bench/result"
)

func TestThePageMatchesTheRecordedResults(t *testing.T) {
	t.Chdir("../../..")
	want, err := generate(pageFile, resultsFile)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(pageFile); err != nil || string(got) != want {
		t.Errorf("%s is out of date (%v): go run ./test/bench/report", pageFile, err)
	}
}

func TestAMissedTargetIsShown(t *testing.T) {
	r := row{title: "T", section: "s", workload: "w", unit: "u", ours: "a", peers: []string{"absent", "b"}, target: target{atLeast: 2}}
	results := []result.Result{{Workload: "w", Unit: "u", Program: "a", Value: 3}, {Workload: "w", Unit: "u", Program: "b", Value: 2}}
	const want = "| [T](#s) | u | 3 | b 2 | 1.5 | ≥ 2 × | **no** |\n"
	if got, err := render([]row{r}, results); err != nil || !strings.Contains(got, want) {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
	if _, err := render([]row{r}, results[:1]); err == nil {
		t.Error("a row was rendered without its peer")
	}
}
