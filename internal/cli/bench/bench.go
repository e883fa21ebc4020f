// Package bench implements `holdfast service bench`. The measurements are in internal/bench.
package bench

import (
	"bytes"
	"context"
	"errors"
	"os"
	"strings"
	"time"

	"github.com/docker/go-units"
	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/bench"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/deploy"
)

// benchDefault is the Compose file that is measured if no service is named.
const benchDefault = `services: {nginx: {image: "nginx:1.28", expose: [80]}}`

type benchFlags struct {
	bench.Options
	budget, on, html string
	with             []string
	clean            bool
}

// Command returns the command `holdfast service bench`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	return command.Group("bench", "Measure a service", isolationCommand(cli))
}

func isolationCommand(cli *command.CLI) *cobra.Command {
	var f benchFlags
	cmd := &cobra.Command{
		Use:   "isolation [SERVICE]",
		Short: "Compare a service in containers and in virtual machines",
		Long: "Runs a service of the Compose file, or nginx:1.28, in containers and in virtual machines, in turns on\n" +
			"one node. It reports memory, disk use, the replicas that fit a memory budget, and the times to start,\n" +
			"scale, update and roll back. For HTTP it adds throughput and latency. The node needs\n" +
			"`holdfast node vm setup`. Under emulation, times overstate the cost of a VM, and no speed ratio is given.\n\n" +
			"It copies the service and its dependencies to a scratch app with empty volumes, read-only bind mounts,\n" +
			"an internal network, and no published ports or routes. The running app is not changed, but shares the\n" +
			"node's CPU and memory. The scratch app is removed at the end and after ctrl-c. A run first removes the\n" +
			"scratch apps of other runs, so start one at a time. The copy can reach Unix sockets in its bind mounts.",
		Example: "  holdfast service bench isolation                            nginx\n" +
			"  holdfast service bench isolation web --html report.html     your service, with charts\n" +
			"  holdfast service bench isolation db --replicas 10 --json\n" +
			"  holdfast service bench isolation --clean                    remove what a killed run left",
		Args:              command.Args(0, 1),
		ValidArgsFunction: cli.Complete(1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, names []string) error {
			if f.clean {
				screen := cli.StartProgress("bench")
				defer screen.Close()
				return bench.Clean(cmd.Context(), cli.API(), benchProgress(screen))
			}
			f.Service = strings.Join(names, "")
			if err := f.parse(); err != nil {
				return err
			}
			report, err := measure(cmd.Context(), cli, f)
			if err != nil {
				return err
			}
			return errors.Join(printBench(cli, report), saveBench(report, f.html))
		},
	}
	f.register(cmd)
	_ = cmd.RegisterFlagCompletionFunc("on", cli.Complete(-1, command.NodeNames))
	_ = cmd.RegisterFlagCompletionFunc("with", cli.Complete(-1, command.ServiceNames))
	return cmd
}

func (f *benchFlags) register(cmd *cobra.Command) {
	fl := cmd.Flags()
	fl.IntVar(&f.Rounds, "rounds", 3, "measurements of each variant")
	fl.IntVar(&f.Replicas, "replicas", 3, "replicas to scale to, update and roll back")
	fl.StringVar(&f.budget, "budget", "4g", "memory to fit replicas in")
	fl.DurationVar((*time.Duration)(&f.Duration), "duration", 3*time.Second, "length of each load test")
	fl.IntVar(&f.Connections, "connections", 16, "connections for measuring throughput")
	fl.IntVar(&f.Rate, "rate", 100, "requests per second for measuring latency")
	fl.Uint16Var(&f.Port, "port", 0, "the service's TCP port (default: the first that it declares)")
	fl.StringVar(&f.Path, "path", "", "path that answers a GET with 200 (default: the first route's, or /)")
	fl.StringSliceVar(&f.with, "with", nil, "services that it needs besides those in depends_on")
	fl.BoolVar(&f.Egress, "allow-egress", false, "let the copy connect to outside addresses, which may include production systems")
	fl.BoolVar(&f.AllowContainer, "allow-container", false, "run a service that has isolation: vm as a container too, on the node's kernel")
	fl.StringVar(&f.on, "on", "", "node to run on (default: one that runs VMs, with KVM if possible)")
	fl.StringVar(&f.html, "html", "", "also write a report with charts to this file")
	fl.BoolVar(&f.clean, "clean", false, "only remove the scratch apps of other runs")
}

func (f *benchFlags) parse() (err error) {
	switch f.Budget, err = units.RAMInBytes(f.budget); {
	case err != nil || f.Budget <= 0:
		return command.Usagef("--budget %s: want a size, such as 4g", f.budget)
	case f.Replicas < 2:
		return command.Usagef("--replicas %d: want at least 2", f.Replicas)
	case min(f.Rounds, f.Connections, f.Rate) < 1 || f.Duration <= 0:
		return command.Usagef("--rounds, --connections, --rate and --duration must be positive")
	case f.Path != "" && f.Path[0] != '/':
		return command.Usagef("--path %s: want a path that starts with /", f.Path)
	case f.Service == "" && len(f.with) > 0:
		return command.Usagef("--with needs a SERVICE")
	}
	return nil
}

func measure(ctx context.Context, cli *command.CLI, f benchFlags) (*bench.Report, error) {
	cluster, err := cli.API().Cluster(ctx)
	if err != nil {
		return nil, err
	}
	node, err := bench.ChooseNode(cluster.Nodes, f.on)
	if err != nil {
		return nil, err
	}
	var p *compose.Project
	if f.Service == "" {
		f.Service = "nginx"
		p, err = cli.Load(ctx, compose.Options{ProjectName: "bench", Files: []string{"-"}, Stdin: strings.NewReader(benchDefault)})
	} else {
		p, err = cli.LoadProject(ctx, append(f.with, f.Service))
	}
	if err != nil {
		return nil, err
	}
	screen := cli.StartProgress("bench " + f.Service)
	defer screen.Close()
	if err := cli.Deployer(screen).Prepare(ctx, p, deploy.Options{}); err != nil {
		return nil, err
	}
	return bench.Isolation(ctx, cli.API(), p.Deployment, node, f.Options, benchProgress(screen))
}

// benchProgress shows a benchmark's tasks on screen.
func benchProgress(screen *output.Progress) bench.Progress {
	return func(name string) (step func(string), done func(error)) {
		task := screen.Start(name)
		return func(detail string) { task.Update(detail, 0, 0) }, func(err error) {
			if errors.Is(err, context.Canceled) {
				err = deploy.ErrStopped
			}
			task.Finish(deploy.Result{Err: err})
		}
	}
}

func printBench(cli *command.CLI, r *bench.Report) error {
	if cli.JSON {
		return cli.PrintJSON(r)
	}
	cli.Printf("%s (%s) on node %s, median of %s\n\n", r.Service, output.ShortImage(r.Image), r.Node, output.Plural(r.Rounds, "round"))
	t := output.NewTable("MEASUREMENT", "CONTAINER", "VM", "VM / CONTAINER")
	for _, m := range r.Metrics {
		t.AddRow(m.Title, m.Text(m.Container), m.Text(m.VM), m.RatioText())
	}
	if err := t.Write(cli.Stdout); err != nil {
		return err
	}
	if r.Caveat != "" {
		cli.Printf("\n%s\n", cli.OutStyle().Yellow(r.Caveat))
	}
	cli.Printf("\n%s\n", strings.Join(r.Notes, "\n"))
	return nil
}

// saveBench writes the HTML report to file, unless that is "".
func saveBench(r *bench.Report, file string) error {
	if file == "" {
		return nil
	}
	var page bytes.Buffer
	if err := r.WriteHTML(&page); err != nil {
		return err
	}
	return os.WriteFile(file, page.Bytes(), 0o644)
}
