package app

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// SafetyCommand returns the command `holdfast safety`.
func SafetyCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use:   "safety [SERVICE...]",
		Short: "Predict data loss and downtime for each service under each fault",
		Long: "Predicts for each service what would be lost, and how long its clients would wait, if a replica, an agent or a node\n" +
			"failed, if quorum were lost, or if all nodes lost power. It uses the current state: where replicas run, which copies of\n" +
			"their data exist, and how long they took to start. Connections to a replica that dies are always closed.",
		Example:           "  holdfast safety\n  holdfast safety db",
		Args:              command.Args(0, -1),
		ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		RunE:              cli.InApp(func(ctx context.Context, app string, services []string) error { return safety(ctx, cli, app, services) }),
	}
}

func safety(ctx context.Context, cli *command.CLI, name string, services []string) error {
	reports, err := cli.API().Safety(ctx, name)
	if err != nil {
		return err
	}
	if len(services) > 0 {
		view, err := cli.API().App(ctx, name)
		if err != nil {
			return err
		}
		if _, err := command.OnlyServices([]api.AppView{view}, services); err != nil {
			return err
		}
		reports = slices.DeleteFunc(reports, func(r api.SafetyReport) bool { return !slices.Contains(services, r.Service) })
	}
	if cli.JSON {
		return cli.PrintJSON(reports)
	}
	style := cli.OutStyle()
	for i, r := range reports {
		if i > 0 {
			cli.Printf("\n")
		}
		cli.Printf("%s (%s)\n", r.Service, r.Kind)
		if r.Down != "" {
			cli.Printf("  %s %s\n", style.Red("down now:"), r.Down)
		}
		t := output.NewTable("  WHEN", "SAFE", "LOST", "CLIENTS WAIT")
		for _, o := range r.Outcomes {
			t.AddRow("  "+string(o.Fault), safeWord(style, o), o.Lost, o.Until)
		}
		if err := t.Write(cli.Stdout); err != nil {
			return err
		}
		advised := map[string]bool{"": true}
		for _, o := range r.Outcomes {
			if !advised[o.Remedy] {
				advised[o.Remedy] = true
				cli.Printf("  to be safe when %s: %s\n", o.Fault, o.Remedy)
			}
		}
	}
	if len(services) == 0 {
		noteSinglePoints(ctx, cli, name)
	}
	return nil
}

// noteSinglePoints names an app's single points of failure, if it runs on a cluster.
func noteSinglePoints(ctx context.Context, cli *command.CLI, name string) {
	switch points, err := cli.API().SinglePoints(ctx, name); {
	case errors.Is(err, holdfast.ErrUnsupported), errors.Is(err, holdfast.ErrNotFound): // the latter from an older agent
	case err != nil:
		cli.Note("warning: look for single points of failure: %v", err)
	case len(points) == 0:
		cli.Note("\nNo single point of failure: the running services recover by themselves from the loss of any one node.")
	default:
		cli.Note("\nSingle points of failure:")
		for _, p := range points {
			subject := cmp.Or(p.Service, "all services")
			if len(p.Nodes) > 0 {
				subject += ", without " + strings.Join(p.Nodes, " or ")
			}
			cli.Note("  %s: %s\n    remedy: %s", subject, p.Effect, p.Remedy)
		}
	}
}

func safeWord(style output.Style, o api.FaultOutcome) string {
	if o.Safe {
		return style.Green("yes")
	}
	return style.Red("no")
}
