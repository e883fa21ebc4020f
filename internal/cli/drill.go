package cli

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/load"
	"github.com/holdfast/holdfast/internal/sys/pause"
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
	dead  time.Duration
	yes   bool
	force bool
}

// drilled is what a drill found.
type drilled struct {
	Service  string            `json:"service"`
	Node     string            `json:"node,omitempty"` // that was killed
	Back     holdfast.Duration `json:"backAfter,omitempty"`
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
	Promised *api.FaultOutcome `json:"promised"`
}

func (a *app) drillCommand() *cobra.Command {
	var d drill
	cmd := &cobra.Command{
		Use:   "drill SERVICE",
		Short: "Kill a replica, or a whole node, under watch, and tell what was lost and how long it took",
		Long: "Asks the service's first route by way of this node's gateway, kills one of the service's replicas with SIGKILL in the\n" +
			"midst of that, and waits until another is ready. Then it tells how many requests failed, how long the slowest took,\n" +
			"after what time the replica was replaced, whether each session is still there, and what `holdfast safety`\n" +
			"had said of it. It ends with 1 when something was lost that was said to be safe. Nothing is killed when `holdfast\n" +
			"safety` says that something would be lost, unless --force says so. Up to 10,000 sessions are watched; one that its\n" +
			"client ends in those seconds, by logging out, counts as gone.\n\n" +
			"With --on NODE that node dies, after a question: its agent, its gateway, its part of the state and of the session store,\n" +
			"and the replicas of all apps there. It comes back by itself, also when the drill is interrupted. Run it as an admin at\n" +
			"another node, one that holds the state. The machine goes on, so connections to it are refused at once; to one without\n" +
			"power they would wait until it counts as dead.",
		Example: "  holdfast drill web\n" +
			"  holdfast drill web --url http://127.0.0.1:8080/health --rate 200\n" +
			"  holdfast drill db             a service without a route: how long its replacement takes\n" +
			"  holdfast drill web --on n2    what the death of node n2 does to web",
		Args:              args(1, 1),
		ValidArgsFunction: a.completeServices,
		RunE:              func(cmd *cobra.Command, names []string) error { return a.drill(cmd.Context(), names[0], d) },
	}
	f := cmd.Flags()
	f.StringVar(&d.url, "url", "", "what is asked, with GET (default: the service's first route, at port 80 of this node)")
	f.StringVar(&d.host, "host", "", "Host header (default: the route's)")
	f.Float64Var(&d.rate, "rate", 50, "requests a second")
	f.StringVar(&d.on, "on", "", "kill this node, with all that runs on it")
	f.DurationVar(&d.dead, "for", 15*time.Second, "how long the node stays dead, from 5s to 5m")
	f.BoolVarP(&d.yes, "yes", "y", false, "do not ask before a node is killed")
	f.BoolVar(&d.force, "force", false, "also when `holdfast safety` says that something would be lost")
	_ = cmd.RegisterFlagCompletionFunc("on", a.complete(-1, a.allNodeNames))
	return cmd
}

func (a *app) drill(ctx context.Context, service string, d drill) error {
	if d.rate <= 0 || d.rate > 10_000 {
		return usage("--rate %g: want more than 0 and at most 10000 requests a second", d.rate)
	}
	if d.dead < 5*time.Second || d.dead > 5*time.Minute {
		return usage("--for %s: want from 5s to 5m", d.dead)
	}
	victim, err := a.resolve(ctx, service)
	if err != nil {
		return err
	}
	if victim.Service != service {
		return usage("drill %s: give the name of a service; %s is one replica", service, service)
	}
	if err := a.aim(ctx, &d, victim); err != nil {
		return err
	}
	out := drilled{Service: service, Node: d.on, Asked: d.url}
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
	if err := a.strike(ctx, victim, d, &out); err != nil {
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

// mayStrike notes which replicas are to die and what is promised of that, or returns why none is to.
func (a *app) mayStrike(ctx context.Context, victim api.ReplicaView, d drill, out *drilled) (err error) {
	fault := api.FaultReplicaDies
	if d.on != "" {
		fault = api.FaultNodeDown
	}
	switch out.Promised, err = a.promised(ctx, victim, fault); {
	case err != nil:
	case out.Promised == nil:
		err = holdfast.Errorf(holdfast.ErrInvalid, "service %s is no server: nobody notices when its replicas end", victim.Service)
	case d.on != "":
		out.Killed, err = a.mayKillNode(ctx, victim, d)
	default:
		out.Killed, err = []string{victim.ID}, d.dares(victim.Service, out.Promised)
	}
	return err
}

// dares returns ErrConflict when a service would come to harm and that was not asked for. p is nil for a job.
func (d drill) dares(service string, p *api.FaultOutcome) error {
	switch {
	case d.force || p != nil && p.Safe:
		return nil
	case p == nil:
		return holdfast.Errorf(holdfast.ErrConflict, "nothing was killed: %s is at work there; --force does it nevertheless", service)
	}
	return holdfast.Errorf(holdfast.ErrConflict, "nothing was killed: holdfast safety says of %s when %s: lost is %s; clients wait %s; --force does it nevertheless",
		service, p.Fault, p.Lost, p.Until)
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

// promised is what `holdfast safety` says of a fault; nil for a service that is no server.
func (a *app) promised(ctx context.Context, victim api.ReplicaView, fault api.Fault) (*api.FaultOutcome, error) {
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
	return nil, nil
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

// strike kills after a while, and waits until all is as it was, and a while more.
func (a *app) strike(ctx context.Context, victim api.ReplicaView, d drill, out *drilled) error {
	before, err := a.well(ctx, victim)
	switch {
	case err != nil:
	case d.on != "":
		err = a.strikeNode(ctx, victim, before, d.dead, out)
	default:
		err = a.strikeReplica(ctx, victim, before, out)
	}
	if err != nil {
		return err
	}
	return pause.For(ctx, drillAfter)
}

func (a *app) strikeReplica(ctx context.Context, victim api.ReplicaView, before []api.ReplicaView, out *drilled) error {
	if err := pause.For(ctx, drillBefore); err != nil {
		return err
	}
	begin := time.Now()
	if err := a.api().Signal(ctx, victim.ID, 9); err != nil {
		return err
	}
	a.note("killed %s", victim.ID)
	return a.awaitReplaced(ctx, victim, before, begin, drillWait, out)
}

// awaitReplaced waits until as many replicas of victim's service are ready as were before, none of them one that was killed at begin.
func (a *app) awaitReplaced(ctx context.Context, victim api.ReplicaView, before []api.ReplicaView, begin time.Time, within time.Duration, out *drilled) error {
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
			return nil
		}
		if time.Since(begin) > within {
			return holdfast.Errorf(holdfast.ErrUnavailable, "%s: not replaced within %s: `holdfast ps` says why", strings.Join(out.Killed, ", "), within)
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
		if d.Node != "" {
			a.printf("killed node %s; back after %s\n", d.Node, d.Back.Std().Round(100*time.Millisecond))
		}
		if len(d.Killed) > 0 {
			a.printf("killed %s; replaced after %s by %s\n", strings.Join(d.Killed, ", "), d.Took.Std().Round(time.Millisecond), strings.Join(d.By, ", "))
		}
		if d.Asked != "" {
			a.printf("of %d requests to %s failed %d; the slowest took %s\n", d.Requests, d.Asked, d.Failed, d.Longest.Std().Round(time.Millisecond))
			for what, n := range d.Failures {
				a.printf("  %d × %s\n", n, what)
			}
		}
		if d.Sessions > 0 {
			a.printf("lost %d of %s that it watched\n", d.Gone, plural(d.Sessions, "session"))
		}
		a.printf("holdfast safety said: lost is %s; clients wait %s\n", d.Promised.Lost, d.Promised.Until)
	}
	if lost && d.Promised.Safe {
		return holdfast.Errorf(holdfast.ErrUnavailable, "something was lost that was said to be safe")
	}
	return nil
}
