package cli

import (
	"context"
	"fmt"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/api"
)

func (a *app) topCommand() *cobra.Command {
	var interval time.Duration
	var once, advice, routes bool
	var f format
	cmd := &cobra.Command{
		Use: "top [SERVICE]", Aliases: []string{"stats"},
		Short: "Show the resource usage of replicas: CPU, memory, processes, I/O",
		Long: "On a terminal it refreshes until ctrl-c. Otherwise, or with --once, it measures one interval and\n" +
			"prints once.\n\n" +
			"--routes shows each route over all gateways: request rate, in-flight requests, p50, p95 and p99\n" +
			"latency (rounded to histogram buckets), 4xx responses, failures (5xx and client disconnects) and\n" +
			"body bytes.",
		Args:              args(0, 1),
		ValidArgsFunction: a.complete(1, a.serviceNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			if interval < 100*time.Millisecond {
				return usage("--interval %s: want at least 100ms", interval)
			}
			name, err := a.maybeAppName(cmd.Context())
			if err != nil {
				return err
			}
			service := ""
			if len(given) > 0 {
				service = given[0]
			}
			once = once || !isTerminal(a.Stdout)
			switch {
			case advice && routes:
				return usage("--advice cannot be used with --routes")
			case routes:
				return silenceInterrupt(a.topRoutes(cmd.Context(), name, service, interval, once))
			case advice:
				return a.topAdvice(cmd.Context(), name, service)
			}
			return silenceInterrupt(a.top(cmd.Context(), name, service, interval, once, f))
		},
	}
	cmd.Flags().DurationVar(&interval, "interval", time.Second, "time between two measurements")
	cmd.Flags().BoolVar(&once, "once", false, "print once and exit")
	cmd.Flags().BoolVar(&routes, "routes", false, "show routes instead: requests, latency and failures")
	aliasFlag(cmd.Flags(), "once", "no-stream")
	f.register(cmd)
	noopFlags(cmd, "no-trunc")
	cmd.Flags().BoolVar(&advice, "advice", false, "recommend CPU and memory reservations and limits from past usage")
	return cmd
}

func (a *app) top(ctx context.Context, app, service string, interval time.Duration, once bool, f format) error {
	rounds := 0
	if once {
		rounds = 2
	}
	screen, named := &redraw{app: a}, a.nodeNames(ctx)
	var last api.Usage
	for u, err := range a.api().Stats(ctx, app, service, interval, rounds) {
		if err != nil {
			return err
		}
		rows := use(last, u)
		first := last.Time.IsZero()
		last = u
		switch {
		case first && once, first && a.json:
			continue
		}
		if f.custom() {
			err = printRows(a, f, false, statsRows(rows))
		} else {
			err = screen.show(rows, topTable(rows, named), once)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// usageRow is a replica's use of resources between two readings.
type usageRow struct {
	api.ReplicaUsage
	CPUPercent float64 `json:"cpuPercent"` // of one core
	ReadRate   int64   `json:"readRate"`   // bytes a second
	WriteRate  int64   `json:"writeRate"`
}

// use computes each replica's usage from two samples, busiest first.
func use(last, now api.Usage) []usageRow {
	before := map[string]api.ContainerStats{}
	for _, r := range last.Replicas {
		before[r.ID] = r.Stats
	}
	rows := make([]usageRow, 0, len(now.Replicas))
	for _, r := range now.Replicas {
		row := usageRow{ReplicaUsage: r}
		was, ok := before[r.ID]
		if took := r.Stats.Time.Sub(was.Time).Seconds(); ok && took > 0 {
			row.CPUPercent = 100 * (r.Stats.CPU - was.CPU).Seconds() / took
			row.ReadRate = int64(float64(r.Stats.ReadBytes-was.ReadBytes) / took)
			row.WriteRate = int64(float64(r.Stats.WriteBytes-was.WriteBytes) / took)
		}
		rows = append(rows, row)
	}
	sort.SliceStable(rows, func(i, j int) bool { return rows[i].CPUPercent > rows[j].CPUPercent })
	return rows
}

// statsRow is a replica's use of resources as docker compose stats would show it.
type statsRow struct{ BlockIO, CPUPerc, Container, ID, MemPerc, MemUsage, Name, PIDs string }

func statsRows(rows []usageRow) []statsRow {
	var out []statsRow
	for _, r := range rows {
		s := statsRow{
			BlockIO: size(r.Stats.ReadBytes) + " / " + size(r.Stats.WriteBytes), CPUPerc: fmt.Sprintf("%.2f%%", r.CPUPercent),
			Container: r.ID, ID: r.ID, MemPerc: "0.00%", MemUsage: size(r.Stats.Memory), Name: r.ID, PIDs: strconv.FormatInt(r.Stats.PIDs, 10),
		}
		if limit := r.Stats.MemoryLimit; limit > 0 {
			s.MemUsage += " / " + size(limit)
			s.MemPerc = fmt.Sprintf("%.2f%%", 100*float64(r.Stats.Memory)/float64(limit))
		}
		out = append(out, s)
	}
	return out
}

func topTable(rows []usageRow, named *strings.Replacer) *table {
	apps := slices.ContainsFunc(rows, func(r usageRow) bool { return r.App != rows[0].App })
	head := []string{"SERVICE", "SLOT", "REPLICA", "CPU", "MEMORY", "LIMIT", "PROCESSES", "READ", "WRITTEN", "NODE"}
	if apps {
		head = append([]string{"APP"}, head...)
	}
	t := newTable(head...)
	for _, r := range rows {
		limit := ""
		if r.Stats.MemoryLimit > 0 {
			limit = size(r.Stats.MemoryLimit)
		}
		cells := []string{
			r.Service, strconv.Itoa(r.Slot), r.ID, fmt.Sprintf("%.1f%%", r.CPUPercent), size(r.Stats.Memory), limit,
			strconv.FormatInt(r.Stats.PIDs, 10), size(r.ReadRate) + "/s", size(r.WriteRate) + "/s", named.Replace(r.Node),
		}
		if apps {
			cells = append([]string{r.App}, cells...)
		}
		t.row(cells...)
	}
	return t
}

// redraw prints lines over the ones it printed before.
type redraw struct {
	app   *app
	drawn int
}

// show prints one sample: as a line of JSON, as a single table, or over the previous table.
func (r *redraw) show(rows any, t *table, once bool) error {
	switch {
	case r.app.json:
		return r.app.printLine(rows)
	case once:
		return t.write(r.app.Stdout)
	}
	return r.draw(t.lines())
}

func (r *redraw) draw(lines []string) error {
	var b strings.Builder
	if r.drawn > 0 {
		fmt.Fprintf(&b, "\x1b[%dA", r.drawn)
	}
	rows, cols := terminalSize(r.app.Stdout)
	if rows > 1 && len(lines) > int(rows)-1 {
		lines = lines[:rows-1]
	}
	for _, line := range lines {
		if cols > 0 {
			line = clip(line, int(cols))
		}
		b.WriteString("\r" + line + "\x1b[K\n")
	}
	b.WriteString("\x1b[J")
	r.drawn = len(lines)
	_, err := fmt.Fprint(r.app.Stdout, b.String())
	return err
}
