package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/load"
	"github.com/holdfast/holdfast/pause"
	"github.com/holdfast/holdfast/plan/safety"
)

const (
	drillBefore = time.Second     // of load before a replica is killed
	drillAfter  = time.Second     // and after its replacement is ready
	drillWait   = 2 * time.Minute // for the replacement, at most
	drillWatch  = 10_000          // sessions, at most
	drillLook   = 10 * time.Millisecond
)

// drill is what a drill is told.
type drill struct {
	url   string
	host  string
	rate  float64
	on    string // node
	yes   bool
	force bool
}

// drilled is what a drill found.
type drilled struct {
	Service  string            `json:"service"`
	Node     string            `json:"node,omitempty"` // of which all were killed
	Killed   []string          `json:"killed"`
	By       []string          `json:"replacedBy"`
	Took     holdfast.Duration `json:"replacedAfter"`
	Asked    string            `json:"asked,omitempty"` // URL; "": nothing was
	Requests int               `json:"requests"`
	Failed   int               `json:"failed"`
	Failures map[string]int    `json:"failures,omitempty"`
	Longest  holdfast.Duration `json:"longest"`
	Sessions int               `json:"sessions"`     // that were watched
	Gone     int               `json:"sessionsGone"` // of them, before their time
	Promised *safety.Outcome   `json:"promised"`
}

func (a *app) drillCommand() *cobra.Command {
	var d drill
	cmd := &cobra.Command{
		Use:   "drill SERVICE",
		Short: "Kill a replica, or all of a node, under watch, and tell what was lost and how long it took",
		Long: "Asks the service's first route by way of this node's gateway, kills one of the service's replicas with SIGKILL in the\n" +
			"midst of that, and waits until another is ready. Then it tells how many requests failed, how long the slowest took,\n" +
			"after what time the replica was replaced, whether each session is still there, and what `holdfast safety`\n" +
			"had said of it. It ends with 1 when something was lost that was said to be safe. Nothing is killed when `holdfast\n" +
			"safety` says that something would be lost, unless --force says so. Up to 10,000 sessions are watched; one that its\n" +
			"client ends in those seconds, by logging out, counts as gone.\n\n" +
			"With --on NODE all replicas of the service on that node are killed at once, after a question. The node itself goes on:\n" +
			"its other services, its gateway and its part of the session store. When a machine dies the others find that out\n" +
			"first, which takes some 2 s more.",
		Example: "  holdfast drill web\n" +
			"  holdfast drill web --url http://127.0.0.1:8080/health --rate 200\n" +
			"  holdfast drill db             a service without a route: how long its replacement takes\n" +
			"  holdfast drill web --on n2    all replicas of web on node n2",
		Args:              args(1, 1),
		ValidArgsFunction: a.completeServices,
		RunE:              func(cmd *cobra.Command, names []string) error { return a.drill(cmd.Context(), names[0], d) },
	}
	f := cmd.Flags()
	f.StringVar(&d.url, "url", "", "what is asked, with GET (default: the service's first route, at port 80 of this node)")
	f.StringVar(&d.host, "host", "", "Host header (default: the route's)")
	f.Float64Var(&d.rate, "rate", 50, "requests a second")
	f.StringVar(&d.on, "on", "", "kill all of the service's replicas on this node")
	f.BoolVarP(&d.yes, "yes", "y", false, "do not ask before all replicas of a node are killed")
	f.BoolVar(&d.force, "force", false, "also when `holdfast safety` says that something would be lost")
	_ = cmd.RegisterFlagCompletionFunc("on", a.complete(-1, a.allNodeNames))
	return cmd
}

func (a *app) drill(ctx context.Context, service string, d drill) error {
	if d.rate <= 0 || d.rate > 10_000 {
		return usage("--rate %g: want more than 0 and at most 10000 requests a second", d.rate)
	}
	victim, err := a.resolve(ctx, service)
	if err != nil {
		return err
	}
	if victim.Service != service {
		return usage("drill %s: give the name of a service; %s is one replica", service, service)
	}
	out := drilled{Service: service}
	victims := []api.ReplicaView{victim}
	if d.on != "" {
		if victims, err = a.wellOn(ctx, victim, d.on); err != nil {
			return err
		}
		out.Node = d.on
	}
	for _, r := range victims {
		out.Killed = append(out.Killed, r.ID)
	}
	if err := a.aim(ctx, &d, victim); err != nil {
		return err
	}
	out.Asked = d.url
	if err := a.mayStrike(ctx, victim, d, &out); err != nil {
		return err
	}
	before, err := a.sessionsOf(ctx, victim)
	if err != nil {
		return err
	}
	client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{MaxIdleConnsPerHost: 256}}
	ask := load.Get(client, d.url, http.Header{"Host": {d.host}})
	if d.url != "" {
		if err := ask(ctx); err != nil {
			return holdfast.Errorf(holdfast.ErrUnavailable, "%s fails before anything is killed, so nothing was: %w; name another by --url", d.url, err)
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
	if err := a.strike(ctx, victim, &out); err != nil {
		return err
	}
	stop()
	r := <-result
	out.Requests, out.Failed, out.Failures, out.Longest = r.Sent, r.Failed, r.Failures, holdfast.Duration(r.Quantile(1))
	out.Sessions = len(before)
	if out.Gone, err = a.gone(ctx, victim, before); err != nil {
		return err
	}
	return a.report(&out)
}

// wellOn returns the replicas of r's service that are ready on a node.
func (a *app) wellOn(ctx context.Context, r api.ReplicaView, node string) (there []api.ReplicaView, err error) {
	found, err := a.findNode(ctx, node)
	if err != nil {
		return nil, err
	}
	all, err := a.well(ctx, r)
	for _, other := range all {
		if other.Node == found.(holdfast.Node).ID { //nolint:forcetypeassert // it finds no other
			there = append(there, other)
		}
	}
	if err == nil && len(there) == 0 {
		err = holdfast.Errorf(holdfast.ErrUnavailable, "--on %s: service %s has no ready replica there: `holdfast ps` shows where", node, r.Service)
	}
	return there, err
}

// mayStrike returns an error when out's replicas are not to be killed: something would be lost, or who asks says no.
func (a *app) mayStrike(ctx context.Context, victim api.ReplicaView, d drill, out *drilled) (err error) {
	fault := safety.ReplicaDies
	if d.on != "" {
		fault = safety.NodeDies
	}
	if out.Promised, err = a.promised(ctx, victim, fault); err != nil {
		return err
	}
	if p := out.Promised; !p.Safe && !d.force {
		return holdfast.Errorf(holdfast.ErrConflict, "nothing was killed: holdfast safety says of when %s: lost is %s; clients wait %s; --force does it nevertheless", fault, p.Lost, p.Until)
	}
	if d.on == "" || d.yes {
		return nil
	}
	question := fmt.Sprintf("kill %s on %s?", strings.Join(out.Killed, ", "), d.on)
	if !isTerminal(a.Stdin) {
		return usage("%s Nobody can be asked: say so with --yes", question)
	}
	fmt.Fprintf(a.Stderr, "%s [y/N] ", question)
	answer, err := bufio.NewReader(a.Stdin).ReadString('\n')
	if answer = strings.ToLower(strings.TrimSpace(answer)); err != nil || answer != "y" && answer != "yes" {
		return holdfast.Errorf(holdfast.ErrConflict, "nothing was killed")
	}
	return nil
}

// aim settles what is asked.
func (a *app) aim(ctx context.Context, d *drill, victim api.ReplicaView) error {
	if d.url != "" {
		return nil
	}
	routes, err := a.api().Routes(ctx)
	if err != nil {
		return err
	}
	for _, r := range routes {
		if r.App == victim.App && r.Service == victim.Service {
			host := "127.0.0.1"
			if a.isRemote() {
				host = a.hostOf()
			}
			d.url = "http://" + host + cmp.Or(r.Route.PathPrefix, "/")
			d.host = cmp.Or(d.host, r.Route.Host)
			return nil
		}
	}
	return nil
}

// promised is what `holdfast safety` says of a fault.
func (a *app) promised(ctx context.Context, victim api.ReplicaView, fault safety.Fault) (*safety.Outcome, error) {
	reports, err := a.api().Safety(ctx, victim.App)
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
	return nil, holdfast.Errorf(holdfast.ErrInvalid, "service %s is no server: nobody notices when its replicas end", victim.Service)
}

// sessionsOf returns sessions of the replica's service; none when no store keeps them.
func (a *app) sessionsOf(ctx context.Context, r api.ReplicaView) ([]api.SessionView, error) {
	all, err := a.api().ServiceSessions(ctx, r.App, r.Service, "", time.Time{}, drillWatch)
	if errors.Is(err, holdfast.ErrUnsupported) {
		return nil, nil
	}
	return all, err
}

// gone counts the sessions of before that the replica's service has no more, though their time was not over.
func (a *app) gone(ctx context.Context, r api.ReplicaView, before []api.SessionView) (n int, err error) {
	after, err := a.sessionsOf(ctx, r)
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
		switch _, err := a.api().Session(ctx, r.App, r.Service, s.Name); { // a list is of some alone
		case err == nil:
		case !errors.Is(err, holdfast.ErrNotFound):
			return 0, err
		case s.Dies.IsZero() || s.Dies.After(a.Now()):
			n++
		}
	}
	return n, nil
}

// strike kills out's replicas of victim's service after a while, and waits until as many others are ready as were before,
// and a while more.
func (a *app) strike(ctx context.Context, victim api.ReplicaView, out *drilled) error {
	before, err := a.well(ctx, victim)
	if err != nil {
		return err
	}
	if err := pause.For(ctx, drillBefore); err != nil {
		return err
	}
	begin := time.Now()
	group, killing := errgroup.WithContext(ctx)
	for _, id := range out.Killed {
		group.Go(func() error { return a.api().Signal(killing, id, 9) })
	}
	if err := group.Wait(); err != nil {
		return err
	}
	a.note("killed %s", strings.Join(out.Killed, ", "))
	for {
		now, err := a.well(ctx, victim)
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
			return pause.For(ctx, drillAfter)
		}
		if time.Since(begin) > drillWait {
			return holdfast.Errorf(holdfast.ErrUnavailable, "%s: not replaced within %s: `holdfast ps` says why", strings.Join(out.Killed, ", "), drillWait)
		}
		if err := pause.For(ctx, drillLook); err != nil {
			return err
		}
	}
}

// well returns the ready replicas of r's service.
func (a *app) well(ctx context.Context, r api.ReplicaView) ([]api.ReplicaView, error) {
	all, err := a.api().Replicas(ctx, r.App, r.Service, false)
	return slices.DeleteFunc(all, func(other api.ReplicaView) bool { return !other.Status.Ready || other.Status.State.Ended() }), err
}

func (a *app) report(d *drilled) error {
	lost := d.Failed > 0 || d.Gone > 0
	if a.json {
		if err := a.printJSON(d); err != nil {
			return err
		}
	} else {
		a.printf("killed %s; replaced after %s by %s\n", strings.Join(d.Killed, ", "), d.Took.Std().Round(time.Millisecond), strings.Join(d.By, ", "))
		if d.Asked != "" {
			a.printf("of %d requests to %s failed %d; the slowest took %s\n", d.Requests, d.Asked, d.Failed, d.Longest.Std().Round(time.Millisecond))
			for what, n := range d.Failures {
				a.printf("  %d × %s\n", n, what)
			}
		}
		if d.Sessions > 0 {
			a.printf("of %s that it watched, %d are gone\n", plural(d.Sessions, "session"), d.Gone)
		}
		a.printf("holdfast safety said: lost is %s; clients wait %s\n", d.Promised.Lost, d.Promised.Until)
	}
	if lost && d.Promised.Safe {
		return holdfast.Errorf(holdfast.ErrUnavailable, "something was lost that was said to be safe")
	}
	return nil
}
