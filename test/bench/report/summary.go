package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/test/bench/result"
)

// row selects results for one line of the table.
type row struct {
	title, section string // section is the anchor of the details
	workload, unit string
	ours           string
	peers          []string // the first that was measured is compared
	target         target
	chart          bool // also draw all programs of the workload
}

// target bounds Holdfast's value or, in a row with peers, its ratio to the peer's. The zero value is
// no target.
type target struct{ atLeast, atMost float64 }

var rows = []row{
	{
		title: "Container start, median", section: "container-start", workload: "start", unit: "ms",
		ours: "supervisor", peers: []string{"docker", "podman", "runc"}, chart: true,
	},
	{
		title: "Deploy throughput", section: "deploy-throughput", workload: "up", unit: "containers/s",
		ours: "holdfast up, all ready", target: target{atLeast: 60}, chart: true,
	},
	{title: "Idle agent, memory", section: "idle-resource-use", workload: "idle", unit: "MiB", ours: "agent", target: target{atMost: 64}},
	{title: "Idle agent, CPU", section: "idle-resource-use", workload: "idle", unit: "% of a core", ours: "agent", target: target{atMost: 1}},
	gateway("200 B, 64 connections", "200 bytes, 64 connections", false),
	gateway("200 B, 512 connections", "200 bytes, 512 connections", true),
	gateway("16 KB, 64 connections", "16384 bytes, 64 connections", false),
	gateway("16 KB, 512 connections", "16384 bytes, 512 connections", false),
	sessions("in memory", "memory: set c=50 P=1", 1, false),
	sessions("on one disk", "disk: set c=50 P=1", 1, false),
	sessions("on three nodes", "three nodes: set c=50 P=1 WAIT 1", 2, true),
}

func gateway(title, workload string, chart bool) row {
	return row{
		title: "Gateway, " + title, section: "gateway", workload: workload, unit: "CPU s per 100,000 requests",
		ours: "holdfast loops", peers: []string{"nginx"}, target: target{atMost: 0.75}, chart: chart,
	}
}

func sessions(title, workload string, atLeast float64, chart bool) row {
	return row{
		title: "Session writes " + title, section: "session-store", workload: workload, unit: "requests/s",
		ours: "holdfast", peers: []string{"redis"}, target: target{atLeast: atLeast}, chart: chart,
	}
}

// render returns the table and the charts as Markdown. It fails if a row's results are missing.
func render(rows []row, all []result.Result) (string, error) {
	table := "\n| Measurement | Unit | Holdfast | Peer | Ratio | Target | Met |\n|---|---|---|---|---|---|---|\n"
	charts := ""
	for _, r := range rows {
		results := slices.DeleteFunc(slices.Clone(all), func(x result.Result) bool { return x.Workload != r.workload || x.Unit != r.unit })
		line, err := r.line(results)
		if err != nil {
			return "", err
		}
		table += line
		if r.chart {
			charts += r.barChart(results)
		}
	}
	return table + charts + "\n", nil
}

func (r row) line(results []result.Result) (string, error) {
	first := func(programs ...string) (result.Result, error) {
		for _, p := range programs {
			if i := slices.IndexFunc(results, func(x result.Result) bool { return x.Program == p }); i >= 0 {
				return results[i], nil
			}
		}
		return result.Result{}, fmt.Errorf("no result of %s for %q in %s", strings.Join(programs, " or "), r.workload, r.unit)
	}
	ours, err := first(r.ours)
	if err != nil {
		return "", err
	}
	judged, peerCell, ratioCell, times := ours.Value, "", "", ""
	if len(r.peers) > 0 {
		peer, err := first(r.peers...)
		if err != nil {
			return "", err
		}
		judged = ours.Value / peer.Value
		peerCell, ratioCell, times = peer.Program+" "+number(peer.Value), number(judged), " ×"
	}
	goal, met := "", ""
	switch t := r.target; {
	case t.atLeast > 0:
		goal, met = fmt.Sprintf("≥ %g%s", t.atLeast, times), verdict(judged >= t.atLeast)
	case t.atMost > 0:
		goal, met = fmt.Sprintf("≤ %g%s", t.atMost, times), verdict(judged <= t.atMost)
	}
	return fmt.Sprintf("| [%s](#%s) | %s | %s | %s | %s | %s | %s |\n", r.title, r.section, r.unit, number(ours.Value), peerCell, ratioCell, goal, met), nil
}

func verdict(met bool) string {
	if met {
		return "yes"
	}
	return "**no**"
}

// barChart returns a Mermaid chart with one bar per program.
func (r row) barChart(results []result.Result) string {
	var names, values []string
	var largest float64
	for _, x := range results {
		name := x.Program
		if name == r.ours {
			name = "holdfast"
		} else if slices.Contains(variants, name) {
			continue
		}
		names, values = append(names, strconv.Quote(name)), append(values, number(x.Value))
		largest = max(largest, x.Value)
	}
	return fmt.Sprintf("\n```mermaid\n%%%%{init: {\"xyChart\": {\"height\": %d}, \"themeVariables\": {\"xyChart\": {\"plotColorPalette\": \"#2f81f7\"}}}}%%%%\n"+
		"xychart-beta horizontal\n  title %q\n  x-axis [%s]\n  y-axis %q 0 --> %s\n  bar [%s]\n```\n",
		110+35*len(names), r.title, strings.Join(names, ", "), r.unit, number(largest*1.05), strings.Join(values, ", "))
}

// variants are non-default configurations of Holdfast, which the charts leave out.
var variants = []string{"supervisor-cold", "in-process", "host-userns", "holdfast std"}

// number formats v with three significant digits, or as an integer if it is larger.
func number(v float64) string {
	if v >= 100 {
		return strconv.FormatFloat(v, 'f', 0, 64)
	}
	return strconv.FormatFloat(v, 'g', 3, 64)
}
