package cli

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (a *app) safetyCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "safety [SERVICE...]",
		Short: "Predict data loss and downtime for each service under each fault",
		Long: "Predicts for each service what would be lost, and how long its clients would wait, if a replica, an agent or a node\n" +
			"failed, if quorum were lost, or if all nodes lost power. It uses the current state: where replicas run, which copies of\n" +
			"their data exist, and how long they took to start. Connections to a replica that dies are always closed.",
		Example:           "  holdfast safety\n  holdfast safety db",
		Args:              args(0, -1),
		ValidArgsFunction: a.completeServices,
		RunE:              func(cmd *cobra.Command, services []string) error { return a.safety(cmd.Context(), services) },
	}
}

func (a *app) safety(ctx context.Context, services []string) error {
	name, err := a.appName(ctx)
	if err != nil {
		return err
	}
	reports, err := a.api().Safety(ctx, name)
	if err != nil {
		return err
	}
	if len(services) > 0 {
		view, err := a.api().App(ctx, name)
		if err != nil {
			return err
		}
		if _, err := onlyServices([]api.AppView{view}, services); err != nil {
			return err
		}
		reports = slices.DeleteFunc(reports, func(r api.SafetyReport) bool { return !slices.Contains(services, r.Service) })
	}
	if a.json {
		return a.printJSON(reports)
	}
	style := a.outStyle()
	for i, r := range reports {
		if i > 0 {
			a.printf("\n")
		}
		a.printf("%s (%s)\n", r.Service, r.Kind)
		if r.Down != "" {
			a.printf("  %s %s\n", style.red("down now:"), r.Down)
		}
		t := newTable("  WHEN", "SAFE", "LOST", "CLIENTS WAIT")
		for _, o := range r.Outcomes {
			t.row("  "+string(o.Fault), safeWord(style, o), o.Lost, o.Until)
		}
		if err := t.write(a.Stdout); err != nil {
			return err
		}
		advised := map[string]bool{"": true}
		for _, o := range r.Outcomes {
			if !advised[o.Remedy] {
				advised[o.Remedy] = true
				a.printf("  to be safe when %s: %s\n", o.Fault, o.Remedy)
			}
		}
	}
	if len(services) == 0 {
		a.noteSinglePoints(ctx, name)
	}
	return nil
}

// noteSinglePoints names an app's single points of failure, if it runs on a cluster.
func (a *app) noteSinglePoints(ctx context.Context, name string) {
	switch points, err := a.api().SinglePoints(ctx, name); {
	case errors.Is(err, holdfast.ErrUnsupported), errors.Is(err, holdfast.ErrNotFound): // the latter from an older agent
	case err != nil:
		a.note("warning: look for single points of failure: %v", err)
	case len(points) == 0:
		a.note("\nNo single point of failure: the running services recover by themselves from the loss of any one node.")
	default:
		a.note("\nSingle points of failure:")
		for _, p := range points {
			subject := cmp.Or(p.Service, "all services")
			if len(p.Nodes) > 0 {
				subject += ", without " + strings.Join(p.Nodes, " or ")
			}
			a.note("  %s: %s\n    remedy: %s", subject, p.Effect, p.Remedy)
		}
	}
}

func safeWord(style style, o api.FaultOutcome) string {
	if o.Safe {
		return style.green("yes")
	}
	return style.red("no")
}
