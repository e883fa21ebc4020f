// Package drill implements `holdfast drill`, which kills a replica or a node under load and reports the losses.
package drill

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	replicacmd "github.com/holdfast/holdfast/internal/cli/replica"
	"github.com/holdfast/holdfast/internal/load"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	drillBefore = time.Second     // duration of load before the kill
	drillAfter  = time.Second     // duration of load after the replacement is ready
	drillWait   = 2 * time.Minute // maximum wait for the replacement
	drillWatch  = 10_000          // maximum number of sessions to track
	drillLook   = 10 * time.Millisecond
)

// drill holds the options of a drill.
type drill struct {
	url   string
	host  string
	tls   *tls.Config // nil unless url is the default for a host with TLS
	rate  float64
	on    string // node
	dead  time.Duration
	yes   bool
	force bool
}

// drillResult is the result of a drill.
type drillResult struct {
	Service  string            `json:"service"`
	Node     string            `json:"node,omitempty"` // the node that was killed
	Back     holdfast.Duration `json:"backAfter,omitempty"`
	Killed   []string          `json:"killed"`
	By       []string          `json:"replacedBy"`
	Took     holdfast.Duration `json:"replacedAfter"`
	Asked    string            `json:"asked,omitempty"` // the URL under load; "" if none
	Requests int               `json:"requests"`
	Failed   int               `json:"failed"`
	Failures map[string]int    `json:"failures,omitempty"`
	Longest  holdfast.Duration `json:"longest"`
	Sessions int               `json:"sessions"`         // number of sessions tracked
	Gone     int               `json:"sessionsGone"`     // tracked sessions lost before they expired
	Writes   *drillWrites      `json:"writes,omitempty"` // of a replicated database
	Promised *api.FaultOutcome `json:"promised"`
}

// Command returns the command `holdfast drill`.
func Command(cli *command.CLI) *cobra.Command {
	var d drill
	cmd := &cobra.Command{
		Use:   "drill SERVICE",
		Short: "Kill a replica or a node, and report data loss and downtime",
		Long: "Sends requests to the service's first route through this node's gateway, kills one replica with\n" +
			"SIGKILL, and waits for its replacement. It reports failed requests, the slowest request, the time to\n" +
			"replacement and any lost sessions, next to the prediction of `holdfast safety`. It exits with 1 if\n" +
			"something predicted safe was lost. If a loss is predicted, it kills nothing without --force. It\n" +
			"tracks up to 10,000 sessions; a session that logs out during the drill counts as lost.\n\n" +
			"For a replicated database it kills the primary while it commits to the table holdfast_drill, counts\n" +
			"the lost transactions, and drops the table.\n\n" +
			"With --on NODE it asks for confirmation and kills the whole node: agent, gateway, etcd member,\n" +
			"session store and the replicas of all apps. The node restarts by itself, even if the drill is\n" +
			"interrupted. Run this as an admin through another member. The machine stays up, so connections to it\n" +
			"are refused at once; after a real power cut they would hang until the node is declared dead.",
		Example: "  holdfast drill web\n" +
			"  holdfast drill web --url http://127.0.0.1:8080/health --rate 200\n" +
			"  holdfast drill db             a database: count lost transactions, or measure the time to replacement\n" +
			"  holdfast drill web --on n2    measure how a failure of node n2 affects web",
		Args:              command.Args(1, 1),
		ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		RunE:              func(cmd *cobra.Command, names []string) error { return runDrill(cmd.Context(), cli, names[0], d) },
	}
	f := cmd.Flags()
	f.StringVar(&d.url, "url", "", "URL to GET (default: the service's first route, on port 80 or the HTTPS port of this node)")
	f.StringVar(&d.host, "host", "", "Host header (default: the route's)")
	f.Float64Var(&d.rate, "rate", 50, "requests per second")
	f.StringVar(&d.on, "on", "", "kill this node and everything on it")
	f.DurationVar(&d.dead, "for", 15*time.Second, "how long the node stays dead, from 5s to 5m")
	f.BoolVarP(&d.yes, "yes", "y", false, "do not ask before a node is killed")
	f.BoolVar(&d.force, "force", false, "run even if `holdfast safety` predicts a loss")
	_ = cmd.RegisterFlagCompletionFunc("on", cli.Complete(-1, command.NodeNames))
	return cmd
}

func runDrill(ctx context.Context, cli *command.CLI, service string, d drill) error {
	if d.rate <= 0 || d.rate > 10_000 {
		return command.Usagef("--rate %g: want more than 0 and at most 10000 requests a second", d.rate)
	}
	if d.dead < 5*time.Second || d.dead > 5*time.Minute {
		return command.Usagef("--for %s: want from 5s to 5m", d.dead)
	}
	victim, err := replicacmd.Resolve(ctx, cli, service)
	if err != nil {
		return err
	}
	if victim.Service != service {
		return command.Usagef("drill %s: give the name of a service; %s is one replica", service, service)
	}
	if err := chooseTarget(ctx, cli, &d, victim); err != nil {
		return err
	}
	out := drillResult{Service: service, Node: d.on, Asked: d.url}
	if err := checkDrill(ctx, cli, victim, d, &out); err != nil {
		return err
	}
	before, err := sessionsOf(ctx, cli, victim)
	if err != nil {
		return err
	}
	ask := d.request()
	if d.url != "" {
		if err := ask(ctx); err != nil {
			return holdfast.Errorf(holdfast.ErrUnavailable, "nothing was killed: %s is already failing: %w; choose another URL with --url", d.url, err)
		}
	}
	asking, stop := context.WithCancel(ctx)
	defer stop()
	result := make(chan *load.Result, 1)
	go func() {
		if d.url == "" {
			result <- &load.Result{}
			return
		}
		result <- load.Run(asking, d.rate, ask)
	}()
	finishWrites, err := startWrites(ctx, cli, victim, out.Killed)
	if err != nil {
		return err
	}
	struck := strike(ctx, cli, victim, d, &out)
	if out.Writes, err = finishWrites(); struck != nil || err != nil {
		return cmp.Or(struck, err)
	}
	stop()
	r := <-result
	out.Requests, out.Failed, out.Failures, out.Longest = r.Sent, r.Failed, r.Failures, holdfast.Duration(r.Quantile(1))
	out.Sessions = len(before)
	if out.Gone, err = countGone(ctx, cli, victim, before); err != nil {
		return err
	}
	return printReport(cli, &out)
}

// checkDrill records in out the replicas to kill and the predicted outcome. It returns an error if
// the drill must not run.
func checkDrill(ctx context.Context, cli *command.CLI, victim api.ReplicaView, d drill, out *drillResult) (err error) {
	fault := api.FaultReplicaDies
	if d.on != "" {
		fault = api.FaultNodeDown
	}
	switch out.Promised, err = predictedOutcome(ctx, cli, victim, fault); {
	case err != nil:
	case out.Promised == nil:
		err = holdfast.Errorf(holdfast.ErrInvalid, "service %s is not a server: it has no clients for a drill to measure", victim.Service)
	case d.on != "":
		out.Killed, err = mayKillNode(ctx, cli, victim, d)
	default:
		out.Killed, err = []string{victim.ID}, d.checkHarm(victim.Service, out.Promised)
	}
	return err
}

// checkHarm returns ErrConflict if the drill would harm a service and the user did not allow that. p is
// nil for a job.
func (d drill) checkHarm(service string, p *api.FaultOutcome) error {
	switch {
	case d.force || p != nil && p.Safe:
		return nil
	case p == nil:
		return holdfast.Errorf(holdfast.ErrConflict, "nothing was killed: job %s is running there; use --force to kill it anyway", service)
	}
	return holdfast.Errorf(holdfast.ErrConflict, "nothing was killed: holdfast safety predicts for %s when %s: lost: %s; clients wait %s; use --force to run the drill anyway",
		service, p.Fault, p.Lost, p.Until)
}

// predictedOutcome returns the outcome that `holdfast safety` predicts for a fault, or nil if the service
// is not a server.
func predictedOutcome(ctx context.Context, cli *command.CLI, victim api.ReplicaView, fault api.Fault) (*api.FaultOutcome, error) {
	reports, err := cli.API().Safety(ctx, victim.App)
	if err != nil {
		return nil, err
	}
	for _, r := range reports {
		for _, o := range r.Outcomes {
			if r.Service == victim.Service && o.Fault == fault {
				return &o, nil
			}
		}
	}
	return nil, nil
}

// sessionsOf returns sessions of the replica's service, or none if it has no session store.
func sessionsOf(ctx context.Context, cli *command.CLI, r api.ReplicaView) ([]api.SessionView, error) {
	all, err := cli.API().ServiceSessions(ctx, r.App, r.Service, "", time.Time{}, drillWatch)
	if errors.Is(err, holdfast.ErrUnsupported) {
		return nil, nil
	}
	return all, err
}

// countGone counts the sessions in before that have disappeared without expiring.
func countGone(ctx context.Context, cli *command.CLI, r api.ReplicaView, before []api.SessionView) (n int, err error) {
	after, err := sessionsOf(ctx, cli, r)
	if err != nil {
		return 0, err
	}
	listed := map[string]bool{}
	for _, s := range after {
		listed[s.Name] = true
	}
	for _, s := range before {
		if listed[s.Name] {
			continue
		}
		switch _, err := cli.API().Session(ctx, r.App, r.Service, s.Name); { // the list may be partial
		case err == nil:
		case !errors.Is(err, holdfast.ErrNotFound):
			return 0, err
		case s.Expires.IsZero() || s.Expires.After(cli.Now()):
			n++
		}
	}
	return n, nil
}

// strike waits briefly, injects the fault, waits for recovery, and then waits briefly again.
func strike(ctx context.Context, cli *command.CLI, victim api.ReplicaView, d drill, out *drillResult) error {
	before, err := readyReplicas(ctx, cli, victim)
	switch {
	case err != nil:
	case d.on != "":
		err = strikeNode(ctx, cli, victim, before, d.dead, out)
	default:
		err = strikeReplica(ctx, cli, victim, before, out)
	}
	if err != nil {
		return err
	}
	return pause.For(ctx, drillAfter)
}

func strikeReplica(ctx context.Context, cli *command.CLI, victim api.ReplicaView, before []api.ReplicaView, out *drillResult) error {
	if err := pause.For(ctx, drillBefore); err != nil {
		return err
	}
	begin := time.Now()
	if err := cli.API().Signal(ctx, victim.ID, 9); err != nil {
		return err
	}
	cli.Note("killed %s", victim.ID)
	return awaitReplaced(ctx, cli, victim, before, begin, drillWait, out)
}

// awaitReplaced waits until victim's service has as many ready replicas as before, not counting
// those killed at begin.
func awaitReplaced(ctx context.Context, cli *command.CLI, victim api.ReplicaView, before []api.ReplicaView, begin time.Time, within time.Duration, out *drillResult) error {
	for {
		now, err := readyReplicas(ctx, cli, victim)
		if err != nil {
			return err
		}
		if len(now) >= len(before) && !slices.ContainsFunc(now, func(r api.ReplicaView) bool { return slices.Contains(out.Killed, r.ID) }) {
			out.Took = holdfast.Duration(time.Since(begin))
			for _, r := range now {
				if !slices.ContainsFunc(before, func(old api.ReplicaView) bool { return old.ID == r.ID }) {
					out.By = append(out.By, r.ID)
				}
			}
			return nil
		}
		if time.Since(begin) > within {
			return holdfast.Errorf(holdfast.ErrUnavailable, "%s: not replaced within %s: see `holdfast ps`", strings.Join(out.Killed, ", "), within)
		}
		if err := pause.For(ctx, drillLook); err != nil {
			return err
		}
	}
}

// readyReplicas returns the ready replicas of r's service.
func readyReplicas(ctx context.Context, cli *command.CLI, r api.ReplicaView) ([]api.ReplicaView, error) {
	all, err := cli.API().Replicas(ctx, r.App, r.Service, false)
	return slices.DeleteFunc(all, func(other api.ReplicaView) bool { return !other.Status.Ready || other.Status.State.Ended() }), err
}

func printReport(cli *command.CLI, d *drillResult) error {
	lost := d.Failed > 0 || d.Gone > 0 || d.Writes != nil && d.Writes.Lost > 0
	if cli.JSON {
		if err := cli.PrintJSON(d); err != nil {
			return err
		}
	} else {
		if d.Node != "" {
			cli.Printf("killed node %s; back after %s\n", d.Node, d.Back.Std().Round(100*time.Millisecond))
		}
		if len(d.Killed) > 0 {
			cli.Printf("killed %s; replaced after %s by %s\n", strings.Join(d.Killed, ", "), d.Took.Std().Round(time.Millisecond), strings.Join(d.By, ", "))
		}
		if d.Asked != "" {
			cli.Printf("sent %d requests to %s, %d failed; the slowest took %s\n", d.Requests, d.Asked, d.Failed, d.Longest.Std().Round(time.Millisecond))
			for what, n := range d.Failures {
				cli.Printf("  %d × %s\n", n, what)
			}
		}
		if d.Sessions > 0 {
			cli.Printf("lost %d of %s tracked\n", d.Gone, output.Plural(d.Sessions, "session"))
		}
		if w := d.Writes; w != nil {
			cli.Printf("lost %d of %s; the longest wait for a commit was %s\n", w.Lost, output.Plural(w.Acknowledged, "acknowledged transaction"), w.Gap.Std().Round(time.Millisecond))
		}
		cli.Printf("holdfast safety predicted: lost: %s; clients wait %s\n", d.Promised.Lost, d.Promised.Until)
	}
	if lost && d.Promised.Safe {
		return holdfast.Errorf(holdfast.ErrUnavailable, "the drill caused a loss that holdfast safety did not predict")
	}
	return nil
}
