package replica

import (
	"context"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
)

type logFlags struct {
	follow     bool
	since      string
	until      string
	index      int
	tail       string
	timestamps bool
	noPrefix   bool
}

// LogsCommand returns the command `holdfast logs`.
func LogsCommand(cli *command.CLI) *cobra.Command {
	var f logFlags
	cmd := &cobra.Command{
		Use:   "logs [SERVICE|REPLICA...]",
		Short: "Print the logs of replicas, merged by time",
		Example: "  holdfast logs -f                    follow the logs of the whole app\n" +
			"  holdfast logs --since 10m api       the last ten minutes of one service\n" +
			"  holdfast logs -n 20 -t web.2        the last 20 lines of one replica, with timestamps",
		Args:              command.Args(0, -1),
		ValidArgsFunction: cli.Complete(-1, command.ReplicaNames),
		RunE: func(cmd *cobra.Command, refs []string) error {
			for i := range refs {
				refs[i] = atIndex(refs[i], f.index)
			}
			err := printLogs(cmd.Context(), cli, f, refs)
			if f.follow {
				err = command.SilenceInterrupt(err)
			}
			return err
		},
	}
	fl := cmd.Flags()
	fl.BoolVarP(&f.follow, "follow", "f", false, "keep printing new lines")
	fl.StringVar(&f.since, "since", "", "only lines since a duration ago (10m) or a time (2026-01-02T15:04:05Z)")
	fl.StringVar(&f.until, "until", "", "only lines before a duration ago or a time")
	fl.StringVarP(&f.tail, "tail", "n", "all", "number of recent lines per replica, including the replicas that it replaced")
	fl.BoolVarP(&f.timestamps, "timestamps", "t", false, "print the time of each line")
	fl.BoolVar(&f.noPrefix, "no-log-prefix", false, "omit the replica name")
	indexFlag(cmd, &f.index)
	return cmd
}

func printLogs(ctx context.Context, cli *command.CLI, f logFlags, refs []string) error {
	req, err := f.request(cli.Now())
	if err != nil {
		return err
	}
	v, err := cli.AppView(ctx)
	if err != nil {
		return err
	}
	if err := chooseLogs(&req, v, refs); err != nil {
		return err
	}
	warnOfDeadNodes(ctx, cli, v.Name, req)
	defer cli.WatchQuorum(ctx, f.follow)()
	return newLogPrinter(cli, f, v).printAll(cli.API().Logs(ctx, v.Name, req))
}

// warnOfDeadNodes warns about dead nodes that hold logs selected by req.
func warnOfDeadNodes(ctx context.Context, cli *command.CLI, app string, req api.LogsRequest) {
	v, _ := cli.API().Cluster(ctx) // on error, skip the warning and still print the logs
	nodes := slices.DeleteFunc(v.Nodes, func(n api.NodeView) bool { return !n.Status.Dead() })
	if len(nodes) == 0 {
		return
	}
	replicas, _ := cli.API().Replicas(ctx, app, "", true)
	for _, n := range nodes {
		missing := map[string]bool{}
		for _, r := range replicas {
			if r.Node == n.ID && (len(req.Services)+len(req.Replicas) == 0 || slices.Contains(req.Services, r.Service) || slices.Contains(req.Replicas, r.ID)) {
				missing[output.ReplicaName(r.Service, r.Slot)] = true
			}
		}
		if len(missing) > 0 {
			cli.Note("%s node %s is dead: the logs that %s wrote there are missing", cli.ErrStyle().Yellow("warning:"), n.Name, strings.Join(slices.Sorted(maps.Keys(missing)), ", "))
		}
	}
}

func (f logFlags) request(now time.Time) (api.LogsRequest, error) {
	since, until, err := command.ParseTimes(f.since, f.until, f.follow, now)
	if err != nil {
		return api.LogsRequest{}, err
	}
	tail, err := command.ParseTail(f.tail, "lines")
	return api.LogsRequest{Since: since, Until: until, Tail: tail, Follow: f.follow}, err
}

// chooseLogs narrows the request to the services and replicas that refs name.
func chooseLogs(req *api.LogsRequest, v api.AppView, refs []string) error {
	for _, ref := range refs {
		found := match([]api.AppView{v}, ref)
		switch {
		case slices.ContainsFunc(v.Services, func(s api.ServiceView) bool { return s.Name == ref }):
			req.Services = append(req.Services, ref)
		case len(found) == 0:
			return noReplica([]api.AppView{v}, ref)
		}
		for _, r := range found {
			req.Replicas = append(req.Replicas, r.ID)
		}
	}
	// The API intersects the service and replica filters. If the user gave both, send only the
	// replicas.
	if len(req.Replicas) > 0 && len(req.Services) < len(refs) {
		req.Services = nil
	} else {
		req.Replicas = nil
	}
	return nil
}

// logPrinter prints log lines prefixed with the replica's name, in that replica's colour.
type logPrinter struct {
	out        io.Writer
	st         output.Style
	json       func(any) error
	timestamps bool
	prefix     bool
	width      int
	parts      map[string]string // incomplete lines, by replica and stream
}

func newLogPrinter(cli *command.CLI, f logFlags, v api.AppView) *logPrinter {
	p := &logPrinter{
		out: cli.Stdout, st: cli.OutStyle(), timestamps: f.timestamps, prefix: !f.noPrefix, parts: map[string]string{},
	}
	if cli.JSON {
		p.json = cli.PrintJSONLine
	}
	for _, s := range v.Services {
		for _, r := range s.Replicas {
			p.width = max(p.width, len(output.ReplicaName(r.Service, r.Slot)))
		}
	}
	return p
}

// printAll prints lines until they end.
func (p *logPrinter) printAll(lines iter.Seq2[api.LogLine, error]) error {
	for line, err := range lines {
		if err != nil {
			return err
		}
		if err := p.print(line); err != nil {
			return err
		}
	}
	return p.flush()
}

func (p *logPrinter) print(l api.LogLine) error {
	if p.json != nil {
		return p.json(l)
	}
	key := l.Replica + "\x00" + l.Stream
	if l.Partial {
		p.parts[key] += l.Text
		return nil
	}
	l.Text = p.parts[key] + l.Text
	delete(p.parts, key)
	_, err := io.WriteString(p.out, p.line(l)+"\n")
	return err
}

func (p *logPrinter) line(l api.LogLine) string {
	var b strings.Builder
	if p.prefix {
		name := output.ReplicaName(l.Service, l.Slot)
		p.width = max(p.width, len(name))
		b.WriteString(p.st.ByName(name, fmt.Sprintf("%-*s |", p.width, name)) + " ")
	}
	if p.timestamps {
		b.WriteString(p.st.Dim(l.Time.UTC().Format("2006-01-02T15:04:05.000Z")) + " ")
	}
	b.WriteString(l.Text)
	return b.String()
}

// flush prints any incomplete lines.
func (p *logPrinter) flush() error {
	for _, key := range slices.Sorted(maps.Keys(p.parts)) {
		if _, err := io.WriteString(p.out, p.parts[key]+"\n"); err != nil {
			return err
		}
	}
	return nil
}

// PrintOutput prints a run's output until it ends.
func PrintOutput(ctx context.Context, cli *command.CLI, app, replica string) error {
	p := newLogPrinter(cli, logFlags{noPrefix: true}, api.AppView{})
	return p.printAll(cli.API().Logs(ctx, app, api.LogsRequest{Replicas: []string{replica}, Tail: -1, Follow: true}))
}
