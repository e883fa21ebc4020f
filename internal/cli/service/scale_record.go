package service

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	routecmd "github.com/holdfast/holdfast/internal/cli/route"
	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func scaleRecordCommand(cli *command.CLI) *cobra.Command {
	var interval, length time.Duration
	cmd := &cobra.Command{
		Use:   "record SERVICE",
		Short: "Record a service's request rate for scale simulate",
		Long: "Records the requests per second on a service's routes, summed over all gateways, in the format that\n" +
			"scale simulate reads. It runs until ctrl-c or for the time given.",
		Example: "  holdfast scale record web --for 24h > monday.csv\n" +
			"  holdfast scale simulate web --trace monday.csv",
		Args:              command.Args(1, 1),
		ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			if interval < 100*time.Millisecond || length < 0 {
				return command.Usagef("--interval must be at least 100ms, and --for must not be negative")
			}
			return command.SilenceInterrupt(scaleRecord(cmd.Context(), cli, given[0], interval, length))
		},
	}
	cmd.Flags().DurationVar(&interval, "interval", time.Second, "sampling interval")
	cmd.Flags().DurationVar(&length, "for", 0, "how long to record (default until ctrl-c)")
	return cmd
}

func scaleRecord(ctx context.Context, cli *command.CLI, service string, interval, length time.Duration) error {
	name, err := cli.AppName(ctx)
	if err != nil {
		return err
	}
	rounds := 0
	if length > 0 {
		rounds = int((length+interval-1)/interval) + 1
	}
	var rec recorder
	for now, err := range cli.API().RouteStats(ctx, name, service, interval, rounds) {
		if err != nil {
			return err
		}
		if len(now.Routes) == 0 {
			return holdfast.Errorf(holdfast.ErrInvalid, "record %s: the service has no route, and requests are only counted on routes", service)
		}
		if rec.last.Time.IsZero() {
			cli.Printf("seconds,requests a second\n# %s of %s from %s on\n", service, name, now.Time.Format(time.RFC3339))
		}
		if p, ok := rec.add(now); ok {
			cli.Printf("%.3f,%.1f\n", p.At.Seconds(), p.Rate)
		}
	}
	return nil
}

// recorder builds a load trace from gateway counters.
type recorder struct {
	begin    time.Time
	last     api.RouteStats
	inFlight int // at the previous sample
}

// add returns the load since the previous sample. ok is false for the first sample.
func (r *recorder) add(now api.RouteStats) (p autoscale.Point, ok bool) {
	inFlight := 0
	for _, row := range routecmd.Traffic(r.last, now) {
		p.Rate += row.Rate // completed requests
		inFlight += row.InFlight
	}
	if ok = !r.last.Time.IsZero(); ok {
		p.At = r.last.Time.Sub(r.begin)
		p.Rate = max(p.Rate+float64(inFlight-r.inFlight)/max(now.Time.Sub(r.last.Time).Seconds(), 1e-3), 0)
	} else {
		r.begin = now.Time
	}
	r.last, r.inFlight = now, inFlight
	return p, ok
}
