package replica

import (
	"context"
	"fmt"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
)

// printAdvice prints the replicas' resource usage and the recommended settings.
func printAdvice(ctx context.Context, cli *command.CLI, app, service string) error {
	all, err := cli.API().Advice(ctx, app, service)
	if err != nil {
		return err
	}
	if cli.JSON {
		return cli.PrintJSON(all)
	}
	if len(all) == 0 {
		cli.Note("no measurements yet: a replica must run for about 20 seconds first")
		return nil
	}
	cores := func(v float64) string { return fmt.Sprintf("%.2f", v) }
	bytes := func(v float64) string { return output.Size(int64(v)) }
	t := output.NewTable("SERVICE", "PER REPLICA", "P50", "P95", "MAX", "RESERVED", "LIMIT", "ADVICE", "MEASURED FOR")
	for _, s := range all {
		row := func(name, what string, u api.ResourceUse, text func(float64) string) {
			set := func(v float64) string {
				if v == 0 {
					return ""
				}
				return text(v)
			}
			t.AddRow(name, what, text(u.P50), text(u.P95), text(u.Max), set(u.Reserved), set(u.Limit),
				fmt.Sprintf("reserve %s, limit %s", text(u.Reserve), text(u.LimitedTo)), output.Duration(cli.Now().Sub(s.Since)))
		}
		row(s.Service, "cpu, cores", s.CPU, cores)
		row(s.Service, "memory", s.Memory, bytes)
	}
	return t.Write(cli.Stdout)
}
