package service

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// simulation holds the options of `scale simulate`.
type simulation struct {
	trace, svg   string
	begin        string
	takes, start time.Duration
	each         float64
}

func scaleSimulateCommand(cli *command.CLI) *cobra.Command {
	var s simulation
	cmd := &cobra.Command{
		Use:   "simulate SERVICE",
		Short: "Simulate autoscaling on a recorded load",
		Long: "Replays a load through a service's x-holdfast.scale. It reports the resulting replica counts, the\n" +
			"counts needed, and how long requests would have waited. It runs no containers and needs no agent.\n\n" +
			"The trace has lines of \"seconds,requests per second\", as written by scale record. Signals that the\n" +
			"trace lacks, such as memory, are ignored.",
		Example: "  holdfast scale simulate web --trace monday.csv --takes 80ms\n" +
			"  holdfast scale simulate web --trace monday.csv --begin 2026-01-05 --svg monday.svg",
		Args:              command.Args(1, 1),
		ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			return scaleSimulate(cmd.Context(), cli, given[0], s)
		},
	}
	cmd.Flags().StringVar(&s.trace, "trace", "", `load trace file with lines of "seconds,requests a second"`)
	cmd.Flags().StringVar(&s.svg, "svg", "", "write a chart of load and replicas to this file")
	cmd.Flags().DurationVar(&s.takes, "takes", 100*time.Millisecond, "time a replica takes per request")
	cmd.Flags().Float64Var(&s.each, "each", 0, "concurrent requests a replica can serve (default its in_flight target)")
	cmd.Flags().StringVar(&s.begin, "begin", "", "start time of the trace, for schedules, such as 2026-01-05 (default today)")
	cmd.Flags().DurationVar(&s.start, "start", time.Second, "time a new replica takes to become ready")
	cmd.MarkFlagRequired("trace") //nolint:errcheck // the flag is there
	return cmd
}

func scaleSimulate(ctx context.Context, cli *command.CLI, service string, s simulation) error {
	policy, err := scalePolicy(ctx, cli, service)
	if err != nil {
		return err
	}
	world := autoscale.World{Each: s.each, Takes: s.takes, Start: s.start}
	if world.Each == 0 {
		world.Each = inFlightTarget(policy)
	}
	if world.Each <= 0 || world.Takes <= 0 || world.Start < 0 {
		return command.Usagef("--each and --takes must be above 0, and --start must not be negative; --each is required if x-holdfast.scale has no in_flight target")
	}
	if world.Begin, err = command.ParseSince(cmp.Or(s.begin, cli.Now().Format(time.DateOnly)), cli.Now()); err != nil {
		return command.Usagef("--begin %s: want a time like 2026-01-02T15:04:05Z or 2026-01-02", s.begin)
	}
	if err := warnUnsimulated(cli, service, policy); err != nil {
		return err
	}
	file, err := os.Open(s.trace)
	if err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "--trace: %w", err)
	}
	defer file.Close()
	trace, err := autoscale.ReadTrace(s.trace, file)
	if err != nil {
		return err
	}
	result := autoscale.Simulate(world, trace, autoscale.NewPolicy(policy))
	if s.svg != "" {
		if err := os.WriteFile(s.svg, []byte(drawSVG(result)), 0o644); err != nil {
			return holdfast.Errorf(holdfast.ErrInvalid, "--svg: %w", err)
		}
	}
	if cli.JSON {
		return cli.PrintJSON(result)
	}
	cli.Printf("%s", drawText(result, 72, 12))
	cli.Printf("replica-seconds   %.0f used, %.0f needed: %.2f times\n", result.Used, result.Needed, result.Used/max(result.Needed, 1))
	cli.Printf("requests waited   for %s of %s\n", result.Over, trace.Length())
	cli.Printf("changes           %d, %d of them reversals\n", result.Changes, result.Turns)
	return nil
}

// warnUnsimulated warns about the policy's signals that cannot be simulated. It returns an error if
// none can.
func warnUnsimulated(cli *command.CLI, service string, p *holdfast.Scale) error {
	var missing []string
	for _, s := range p.Signals {
		if !autoscale.Simulated(s.Kind) {
			missing = append(missing, string(s.Kind))
		}
	}
	names := strings.Join(missing, ", ")
	switch len(missing) {
	case 0:
	case len(p.Signals):
		return holdfast.Errorf(holdfast.ErrInvalid, "simulate %s: it scales by %s, which a request trace does not record", service, names)
	default:
		cli.Note("not simulated: %s, which a request trace does not record", names)
	}
	return nil
}

// scalePolicy reads a service's scale from the Compose file.
func scalePolicy(ctx context.Context, cli *command.CLI, service string) (*holdfast.Scale, error) {
	p, err := cli.LoadProjectWithNotes(ctx, nil)
	if err != nil {
		return nil, err
	}
	for i := range p.Deployment.Services {
		spec := &p.Deployment.Services[i]
		switch {
		case spec.Name != service:
		case spec.Scale == nil:
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "service %s has no x-holdfast.scale: add one, such as {min: 1, max: 10}", service)
		default:
			return spec.Scale, nil
		}
	}
	return nil, holdfast.Errorf(holdfast.ErrNotFound, "there is no service %s in the Compose file", service)
}

func inFlightTarget(p *holdfast.Scale) float64 {
	for _, s := range p.Signals {
		if s.Kind == holdfast.InFlight {
			return s.Target
		}
	}
	return 0
}

// peaks splits r into n equal intervals and returns the maximum actual and needed replica counts of
// each.
func peaks(r autoscale.Result, n int) (replicas, needed []int, most int) {
	replicas, needed = make([]int, n), make([]int, n)
	for i, m := range r.Moments {
		at := i * n / len(r.Moments)
		replicas[at], needed[at] = max(replicas[at], m.Replicas), max(needed[at], m.Needed)
		most = max(most, m.Replicas, m.Needed)
	}
	return replicas, needed, most
}

// drawText draws replicas (│) over what was needed (█) in columns.
func drawText(r autoscale.Result, width, height int) string {
	replicas, needed, most := peaks(r, min(width, len(r.Moments)))
	out := ""
	for row := height; row > 0; row-- {
		level := float64(most) * (float64(row) - 0.5) / float64(height)
		label := "     "
		if row == height {
			label = fmt.Sprintf("%4d ", most)
		}
		line := label + "┤"
		for i := range replicas {
			switch {
			case float64(needed[i]) >= level:
				line += "█"
			case float64(replicas[i]) >= level:
				line += "│"
			default:
				line += " "
			}
		}
		out += line + "\n"
	}
	return out + "   0 ┘ █ needed   │ ready\n"
}

// drawSVG draws the same as lines.
func drawSVG(r autoscale.Result) string {
	const width, height = 1200, 400
	n := min(width, len(r.Moments))
	replicas, needed, most := peaks(r, n)
	line := func(values []int) string {
		out := ""
		for i, v := range values {
			out += fmt.Sprintf("%d,%.1f ", i*width/n, height-float64(v)*height/float64(max(most, 1)))
		}
		return out
	}
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="-50 -20 %d %d" font-family="sans-serif" font-size="14">
<path d="M0 0V%d H%d" fill="none" stroke="#888"/>
<text x="-8" y="5" text-anchor="end">%d</text><text x="-8" y="%d" text-anchor="end">0</text>
<polyline points="%s" fill="none" stroke="#d1495b" stroke-width="2"/>
<polyline points="%s" fill="none" stroke="#2e6f95" stroke-width="2"/>
<text x="10" y="%d" fill="#2e6f95">ready</text><text x="70" y="%d" fill="#d1495b">needed</text>
</svg>
`, width+70, height+60, height, width, most, height, line(needed), line(replicas), height+25, height+25)
}
