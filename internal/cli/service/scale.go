package service

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// byLoad is given instead of a replica count to enable autoscaling.
const byLoad = "auto"

// ScaleCommand returns the command `holdfast scale`, with its subcommands.
func ScaleCommand(cli *command.CLI) *cobra.Command {
	var w WaitFlags
	var why bool
	cmd := &cobra.Command{
		Use:   "scale SERVICE=N...",
		Short: "Set a service's replica count, or explain it",
		Long: "Sets the number of replicas of a service. For a service with x-holdfast.scale, the number overrides\n" +
			"autoscaling until you set it to auto.",
		Example: "  holdfast scale web=6             six replicas of web\n" +
			"  holdfast scale web=2 api=4 -d    do not wait\n" +
			"  holdfast scale web=auto          resume autoscaling\n" +
			"  holdfast scale --why             show each service's scaling signal and last decision",
		Args:              command.Args(0, -1),
		ValidArgsFunction: cli.Complete(-1, scaleNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			switch {
			case why:
				return scaleWhy(cmd.Context(), cli, given)
			case len(given) == 0:
				return command.Usagef("holdfast scale needs SERVICE=N: %s", cmd.UseLine())
			}
			return scale(cmd.Context(), cli, given, w)
		},
	}
	w.Register(cmd)
	cmd.Flags().BoolVar(&why, "why", false, "show each service's scaling signal and the reason for its replica count")
	command.NoopFlags(cmd, "no-deps")
	cmd.AddCommand(scaleRecordCommand(cli), scaleSimulateCommand(cli))
	return cmd
}

func scaleNames(ctx context.Context, cli *command.CLI) []string {
	names := command.ServiceNames(ctx, cli)
	for i := range names {
		names[i] += "="
	}
	return names
}

func scale(ctx context.Context, cli *command.CLI, pairs []string, w WaitFlags) error {
	wanted := map[string]int{}
	for _, p := range pairs {
		if service, ok := strings.CutSuffix(p, "="+byLoad); ok && service != "" {
			wanted[service] = -1
			continue
		}
		service, n, err := ParseScale(p)
		if err != nil {
			return command.Usagef("%s", err)
		}
		wanted[service] = n
	}
	name, err := cli.AppName(ctx)
	if err != nil {
		return err
	}
	services := slices.Sorted(maps.Keys(wanted))
	return applyChange(ctx, cli, name, services, Options{WaitFlags: w}, func(ctx context.Context, app, service string) (api.Changes, error) {
		if wanted[service] < 0 {
			return cli.API().ScaleByLoad(ctx, app, service)
		}
		return cli.API().Scale(ctx, app, service, wanted[service])
	})
}

// scaleWhy explains the replica count of the given services, or of all.
func scaleWhy(ctx context.Context, cli *command.CLI, services []string) error {
	v, err := cli.AppView(ctx)
	if err != nil {
		return err
	}
	views, err := command.OnlyServices([]api.AppView{v}, services)
	if err != nil {
		return err
	}
	v = views[0]
	scaling, err := cli.API().Scaling(ctx, v.Name, "")
	if err != nil && !errors.Is(err, holdfast.ErrUnsupported) { // older agents do not report autoscaler status
		return err
	}
	if cli.JSON {
		return cli.PrintJSON(v.Services)
	}
	t := output.NewTable("SERVICE", "READY", "DESIRED", "SIGNAL", "REASON")
	for i := range v.Services {
		if s := &v.Services[i]; s.Mode == holdfast.Replicated {
			t.AddRow(s.Name, fmt.Sprint(s.Ready), fmt.Sprint(s.Desired), scaledBy(s), scaleReason(s, scaling, cli.Now()))
		}
	}
	return t.Write(cli.Stdout)
}

// scaledBy describes what determines a service's replica count.
func scaledBy(s *api.ServiceView) string {
	switch {
	case s.Service.Scale != nil:
		return "manual"
	case s.Scaling == nil:
		return "Compose file"
	}
	var by []string
	for _, sig := range s.Scaling.Signals {
		by = append(by, fmt.Sprintf("%s %.9g", sig.Kind, sig.Target))
	}
	return fmt.Sprintf("load, %d to %d (%s)", s.Scaling.Min, s.Scaling.Max, strings.Join(by, ", "))
}

// scaleReason explains a service's replica count, including the leader's current autoscaler status.
func scaleReason(s *api.ServiceView, scaling []api.ServiceScaling, now time.Time) string {
	var why []string
	i := slices.IndexFunc(scaling, func(found api.ServiceScaling) bool { return found.Service == s.Name })
	if i >= 0 && s.Service.Scale == nil {
		why = append(why, scaling[i].Reason)
	}
	switch {
	case s.Service.Scale != nil && s.Scaling != nil:
		why = append(why, fmt.Sprintf("holdfast scale; resume autoscaling with %s=%s", s.Name, byLoad))
	case s.Service.Scale != nil:
		why = append(why, "holdfast scale")
	case s.Scaling == nil:
		why = append(why, "deploy.replicas")
	case s.Auto.Changed.IsZero():
		why = append(why, "as deployed: autoscaling has not changed the count yet")
	default:
		why = append(why, fmt.Sprintf("last changed %s ago: %s", output.Duration(now.Sub(s.Auto.Changed)), s.Auto.Reason))
	}
	if s.Ready < s.Desired && s.Backoff.Reason != "" {
		why = append(why, "missing "+output.Plural(s.Desired-s.Ready, "replica")+": "+s.Backoff.Reason)
	}
	return strings.Join(why, "; ")
}

// ParseScale parses SERVICE=N.
func ParseScale(pair string) (string, int, error) {
	name, text, ok := strings.Cut(pair, "=")
	if !ok || name == "" {
		return "", 0, fmt.Errorf("%q: want SERVICE=N, like web=3", pair)
	}
	const most = 10000
	n, err := strconv.Atoi(text)
	if err != nil || n < 0 || n > most {
		return "", 0, fmt.Errorf("%q: %q is not a replica count from 0 to %d", pair, text, most)
	}
	return name, n, nil
}
