package replica

import (
	"context"
	"fmt"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	routecmd "github.com/holdfast/holdfast/internal/cli/route"
	"github.com/holdfast/holdfast/pkg/api"
)

// TopCommand returns the command `holdfast top`.
func TopCommand(cli *command.CLI) *cobra.Command {
	var interval time.Duration
	var once, advice, routes bool
	var f command.Format
	cmd := &cobra.Command{
		Use: "top [SERVICE]", Aliases: []string{"stats"},
		Short: "Show the resource usage of replicas: CPU, memory, processes, I/O",
		Long: "On a terminal it refreshes until ctrl-c. Otherwise, or with --once, it measures one interval and\n" +
			"prints once.\n\n" +
			"--routes shows each route over all gateways: request rate, in-flight requests, p50, p95 and p99\n" +
			"latency (rounded to histogram buckets), 4xx responses, failures (5xx and client disconnects) and\n" +
			"body bytes.",
		Args:              command.Args(0, 1),
		ValidArgsFunction: cli.Complete(1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			if interval < 100*time.Millisecond {
				return command.Usagef("--interval %s: want at least 100ms", interval)
			}
			name, err := cli.MaybeAppName(cmd.Context())
			if err != nil {
				return err
			}
			service := strings.Join(given, "")
			once = once || !output.IsTerminal(cli.Stdout)
			switch {
			case advice && routes:
				return command.Usagef("--advice cannot be used with --routes")
			case routes:
				return command.SilenceInterrupt(routecmd.Top(cmd.Context(), cli, name, service, interval, once))
			case advice:
				return printAdvice(cmd.Context(), cli, name, service)
			}
			return command.SilenceInterrupt(top(cmd.Context(), cli, name, service, interval, once, f))
		},
	}
	cmd.Flags().DurationVar(&interval, "interval", time.Second, "time between two measurements")
	cmd.Flags().BoolVar(&once, "once", false, "print once and exit")
	cmd.Flags().BoolVar(&routes, "routes", false, "show routes instead: requests, latency and failures")
	command.AliasFlag(cmd.Flags(), "once", "no-stream")
	f.Register(cmd)
	command.NoopFlags(cmd, "no-trunc")
	cmd.Flags().BoolVar(&advice, "advice", false, "recommend CPU and memory reservations and limits from past usage")
	return cmd
}

func top(ctx context.Context, cli *command.CLI, app, service string, interval time.Duration, once bool, f command.Format) error {
	rounds := 0
	if once {
		rounds = 2
	}
	screen, named := &output.Redraw{W: cli.Stdout}, cli.NodeNamer(ctx)
	var last api.Usage
	for u, err := range cli.API().Stats(ctx, app, service, interval, rounds) {
		if err != nil {
			return err
		}
		rows := use(last, u)
		first := last.Time.IsZero()
		last = u
		switch {
		case first && once, first && cli.JSON:
			continue
		}
		if f.IsCustom() {
			err = command.PrintRows(cli, f, false, statsRows(rows))
		} else {
			err = cli.PrintSample(screen, rows, topTable(rows, named), once)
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
			BlockIO: output.Size(r.Stats.ReadBytes) + " / " + output.Size(r.Stats.WriteBytes), CPUPerc: fmt.Sprintf("%.2f%%", r.CPUPercent),
			Container: r.ID, ID: r.ID, MemPerc: "0.00%", MemUsage: output.Size(r.Stats.Memory), Name: r.ID, PIDs: strconv.FormatInt(r.Stats.PIDs, 10),
		}
		if limit := r.Stats.MemoryLimit; limit > 0 {
			s.MemUsage += " / " + output.Size(limit)
			s.MemPerc = fmt.Sprintf("%.2f%%", 100*float64(r.Stats.Memory)/float64(limit))
		}
		out = append(out, s)
	}
	return out
}

func topTable(rows []usageRow, named *strings.Replacer) *output.Table {
	t := output.NewTable("APP", "SERVICE", "SLOT", "REPLICA", "CPU", "MEMORY", "LIMIT", "PROCESSES", "READ", "WRITTEN", "NODE")
	for _, r := range rows {
		limit := ""
		if r.Stats.MemoryLimit > 0 {
			limit = output.Size(r.Stats.MemoryLimit)
		}
		t.AddRow(
			r.App, r.Service, strconv.Itoa(r.Slot), r.ID, fmt.Sprintf("%.1f%%", r.CPUPercent), output.Size(r.Stats.Memory), limit,
			strconv.FormatInt(r.Stats.PIDs, 10), output.Size(r.ReadRate)+"/s", output.Size(r.WriteRate)+"/s", named.Replace(r.Node),
		)
	}
	return t.OmitUniform("APP")
}
