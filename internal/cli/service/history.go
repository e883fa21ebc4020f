package service

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// HistoryCommand returns the command `holdfast service history`.
func HistoryCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use:   "history [SERVICE]",
		Short: "List releases and their outcomes",
		Example: "  holdfast service history          all services\n" +
			"  holdfast service history web      one service",
		Args:              command.Args(0, 1),
		ValidArgsFunction: cli.Complete(1, command.ServiceNames),
		RunE: cli.InApp(func(ctx context.Context, name string, given []string) error {
			releases, current, err := listReleases(ctx, cli, name, given)
			if err != nil {
				return err
			}
			if cli.JSON {
				return cli.PrintJSON(releases)
			}
			return historyTable(cli, releases, current).Write(cli.Stdout)
		}),
	}
}

// listReleases returns the releases of the services named, or of all, and each service's present state.
func listReleases(ctx context.Context, cli *command.CLI, app string, services []string) ([]holdfast.Release, map[string]holdfast.Service, error) {
	v, err := cli.API().App(ctx, app)
	if err != nil {
		return nil, nil, err
	}
	if len(services) == 0 {
		services = command.NamesOf(v.Services, func(s api.ServiceView) string { return s.Name })
	}
	current := map[string]holdfast.Service{}
	for _, s := range v.Services {
		current[s.Name] = s.Service
	}
	out := []holdfast.Release{}
	for _, s := range services {
		list, err := cli.API().Releases(ctx, app, s)
		if err != nil {
			return nil, nil, err
		}
		out = append(out, list...)
	}
	return out, current, nil
}

func historyTable(cli *command.CLI, releases []holdfast.Release, current map[string]holdfast.Service) *output.Table {
	st := cli.OutStyle()
	t := output.NewTable("SERVICE", "RELEASE", "AGE", "OUTCOME", "NOTE", "IMAGE", "SPEC")
	for _, r := range releases {
		number, outcome := strconv.Itoa(r.Number), r.Outcome
		if s := current[r.Service]; s.Release == r.Number {
			number = st.Bold(number + " *")
			if outcome == "" && s.Rollout.To == r.Number {
				outcome = s.Rollout.Phase
			}
		}
		t.AddRow(r.Service, number, output.Age(cli.Now(), r.Created), paintOutcome(st, outcome), r.Note, output.ShortImage(r.Spec.Image), output.ShortDigest(r.Digest))
	}
	return t
}

func paintOutcome(st output.Style, p holdfast.Phase) string {
	switch p {
	case holdfast.Done:
		return st.Green(string(p))
	case holdfast.RolledBack, holdfast.Halted:
		return st.Red(string(p))
	}
	return string(p)
}

// RollbackCommand returns the command `holdfast rollback`.
func RollbackCommand(cli *command.CLI) *cobra.Command {
	var opt Options
	cmd := &cobra.Command{
		Use:   "rollback [SERVICE] [RELEASE]",
		Short: "Roll back to an earlier release without dropping requests",
		Long: "Rolls a service back to RELEASE, or by default to the last release whose rollout completed. Without\n" +
			"SERVICE, it rolls back every service that has an earlier release.",
		Example: "  holdfast rollback web        to the previous release\n" +
			"  holdfast rollback web 3      to release 3 (see holdfast service history web)",
		Args:              command.Args(0, 2),
		ValidArgsFunction: cli.Complete(1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			release := 0
			if len(given) == 2 {
				n, err := strconv.Atoi(given[1])
				if err != nil || n < 1 {
					return command.Usagef("release %q: want a number from 1, as listed by holdfast service history %s", given[1], given[0])
				}
				release = n
			}
			return rollback(cmd.Context(), cli, given, release, opt)
		},
	}
	cmd.Flags().BoolVar(&opt.dryRun, "dry-run", false, "print the planned changes without applying them")
	opt.Register(cmd)
	return cmd
}

func rollback(ctx context.Context, cli *command.CLI, given []string, release int, opt Options) error {
	name, err := cli.AppName(ctx)
	if err != nil {
		return err
	}
	var services []string
	if len(given) > 0 {
		services = given[:1]
	} else if services, err = withHistory(ctx, cli, name); err != nil {
		return err
	}
	return applyChange(ctx, cli, name, services, opt, func(ctx context.Context, app, service string) (api.Changes, error) {
		return cli.API().Rollback(ctx, app, service, release, opt.dryRun)
	})
}

// withHistory lists the services that have a release to roll back to.
func withHistory(ctx context.Context, cli *command.CLI, app string) ([]string, error) {
	v, err := cli.API().App(ctx, app)
	if err != nil {
		return nil, err
	}
	var out []string
	for _, s := range v.Services {
		if s.Last <= 1 || s.Mode == holdfast.Job {
			continue
		}
		releases, err := cli.API().Releases(ctx, app, s.Name)
		if err != nil {
			return nil, err
		}
		if hasReleaseBefore(s.Service, releases) {
			out = append(out, s.Name)
		}
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("roll back app %s: %w", app, holdfast.Errorf(holdfast.ErrConflict, "no service has an earlier release"))
	}
	return out, nil
}

// hasReleaseBefore reports whether a rollback without an explicit release has a target.
func hasReleaseBefore(s holdfast.Service, releases []holdfast.Release) bool {
	if s.Stable != s.Release {
		return s.Stable != 0
	}
	return slices.ContainsFunc(releases, func(r holdfast.Release) bool {
		return r.Number < s.Release && r.Outcome == holdfast.Done
	})
}
