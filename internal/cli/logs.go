package cli

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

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

func (a *app) logsCommand() *cobra.Command {
	var f logFlags
	cmd := &cobra.Command{
		Use:   "logs [SERVICE|REPLICA...]",
		Short: "Print the logs of replicas, merged by time",
		Example: "  holdfast logs -f                    follow the logs of the whole app\n" +
			"  holdfast logs --since 10m api       the last ten minutes of one service\n" +
			"  holdfast logs -n 20 -t web.2        the last 20 lines of one replica, with timestamps",
		Args:              args(0, -1),
		ValidArgsFunction: a.complete(-1, a.replicaNames),
		RunE: func(cmd *cobra.Command, refs []string) error {
			for i := range refs {
				refs[i] = atIndex(refs[i], f.index)
			}
			err := a.logs(cmd.Context(), f, refs)
			if f.follow {
				err = silenceInterrupt(err)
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

func (a *app) logs(ctx context.Context, f logFlags, refs []string) error {
	req, err := f.request(a.Now())
	if err != nil {
		return err
	}
	v, err := a.appView(ctx)
	if err != nil {
		return err
	}
	if err := chooseLogs(&req, v, refs); err != nil {
		return err
	}
	a.warnOfDeadNodes(ctx, v.Name, req)
	defer a.watchQuorum(ctx, f.follow)()
	p := newLogPrinter(a, f, v)
	for line, err := range a.api().Logs(ctx, v.Name, req) {
		if err != nil {
			return err
		}
		if err := p.print(line); err != nil {
			return err
		}
	}
	return p.flush()
}

// warnOfDeadNodes warns about dead nodes that hold logs selected by req.
func (a *app) warnOfDeadNodes(ctx context.Context, app string, req api.LogsRequest) {
	v, _ := a.api().Cluster(ctx) // on error, skip the warning and still print the logs
	nodes := slices.DeleteFunc(v.Nodes, func(n api.NodeView) bool { return !n.Status.Dead() })
	if len(nodes) == 0 {
		return
	}
	replicas, _ := a.api().Replicas(ctx, app, "", true)
	for _, n := range nodes {
		missing := map[string]bool{}
		for _, r := range replicas {
			if r.Node == n.ID && (len(req.Services)+len(req.Replicas) == 0 || slices.Contains(req.Services, r.Service) || slices.Contains(req.Replicas, r.ID)) {
				missing[logName(r.Service, r.Slot)] = true
			}
		}
		if len(missing) > 0 {
			a.note("%s node %s is dead: the logs that %s wrote there are missing", a.errStyle().yellow("warning:"), n.Name, strings.Join(slices.Sorted(maps.Keys(missing)), ", "))
		}
	}
}

func (f logFlags) request(now time.Time) (api.LogsRequest, error) {
	since, until, err := parseTimes(f.since, f.until, f.follow, now)
	if err != nil {
		return api.LogsRequest{}, err
	}
	tail, err := parseTail(f.tail)
	if err != nil {
		return api.LogsRequest{}, usage("--tail %s: want a number of lines, or all", f.tail)
	}
	return api.LogsRequest{Since: since, Until: until, Tail: tail, Follow: f.follow}, nil
}

// parseTimes parses --since and --until. It rejects --until together with --follow.
func parseTimes(from, to string, follow bool, now time.Time) (since, until time.Time, err error) {
	const want = "want a duration like 10m or a time like 2026-01-02T15:04:05Z"
	if since, err = parseSince(from, now); err != nil {
		return since, until, usage("--since %s: %s", from, want)
	}
	if until, err = parseSince(to, now); err != nil {
		return since, until, usage("--until %s: %s", to, want)
	}
	if to != "" && follow {
		return since, until, usage("--until cannot be used with --follow")
	}
	return since, until, nil
}

// parseSince reads a duration before now, or a time, or a date.
func parseSince(text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	if d, err := time.ParseDuration(text); err == nil && d >= 0 {
		return now.Add(-d), nil
	}
	for _, layout := range []string{time.RFC3339Nano, "2006-01-02T15:04:05", "2006-01-02 15:04:05", "2006-01-02"} {
		if t, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
			return t, nil
		}
	}
	return time.Time{}, fmt.Errorf("invalid time %q", text)
}

func parseTail(text string) (int, error) {
	if text == "all" || text == "" {
		return -1, nil
	}
	var n int
	if _, err := fmt.Sscanf(text+"\n", "%d\n", &n); err != nil || n < 0 {
		return 0, fmt.Errorf("invalid number %q", text)
	}
	return n, nil
}

// chooseLogs narrows the request to the services and replicas that refs name.
func chooseLogs(req *api.LogsRequest, v api.AppView, refs []string) error {
	for _, ref := range refs {
		found := match([]api.AppView{v}, ref)
		isService := false
		for _, s := range v.Services {
			isService = isService || s.Name == ref
		}
		switch {
		case isService:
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
	if len(req.Replicas) > 0 && !onlyServiceNames(refs, req.Services) {
		req.Services = nil
	} else {
		req.Replicas = nil
	}
	return nil
}

func onlyServiceNames(refs, services []string) bool { return len(refs) == len(services) }

// logPrinter prints log lines prefixed with the replica's name, in that replica's colour.
type logPrinter struct {
	out        io.Writer
	st         style
	json       func(any) error
	timestamps bool
	prefix     bool
	width      int
	parts      map[string]string // incomplete lines, by replica and stream
}

func newLogPrinter(a *app, f logFlags, v api.AppView) *logPrinter {
	p := &logPrinter{
		out: a.Stdout, st: a.outStyle(), timestamps: f.timestamps, prefix: !f.noPrefix, parts: map[string]string{},
	}
	if a.json {
		p.json = a.printLine
	}
	for _, s := range v.Services {
		for _, r := range s.Replicas {
			p.width = max(p.width, len(logName(r.Service, r.Slot)))
		}
	}
	return p
}

func logName(service string, slot int) string { return fmt.Sprintf("%s.%d", service, slot) }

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
		name := logName(l.Service, l.Slot)
		p.width = max(p.width, len(name))
		b.WriteString(p.st.named(name, fmt.Sprintf("%-*s |", p.width, name)) + " ")
	}
	if p.timestamps {
		b.WriteString(p.st.dim(l.Time.UTC().Format("2006-01-02T15:04:05.000Z")) + " ")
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
