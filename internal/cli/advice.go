package cli

import (
	"context"
	"fmt"

	"github.com/holdfast/holdfast/pkg/api"
)

// topAdvice prints the replicas' resource usage and the recommended settings.
func (a *app) topAdvice(ctx context.Context, app, service string) error {
	all, err := a.api().Advice(ctx, app, service)
	if err != nil {
		return err
	}
	if a.json {
		return a.printJSON(all)
	}
	if len(all) == 0 {
		a.note("no measurements yet: a replica must run for about 20 seconds first")
		return nil
	}
	cores := func(v float64) string { return fmt.Sprintf("%.2f", v) }
	bytes := func(v float64) string { return size(int64(v)) }
	t := newTable("SERVICE", "PER REPLICA", "P50", "P95", "MAX", "RESERVED", "LIMIT", "ADVICE", "MEASURED FOR")
	for _, s := range all {
		row := func(name, what string, u api.ResourceUse, text func(float64) string) {
			set := func(v float64) string {
				if v == 0 {
					return ""
				}
				return text(v)
			}
			t.row(name, what, text(u.P50), text(u.P95), text(u.Max), set(u.Reserved), set(u.Limit),
				fmt.Sprintf("reserve %s, limit %s", text(u.Reserve), text(u.LimitedTo)), age(a.Now().Sub(s.Since)))
		}
		row(s.Service, "cpu, cores", s.CPU, cores)
		row(s.Service, "memory", s.Memory, bytes)
	}
	return t.write(a.Stdout)
}
