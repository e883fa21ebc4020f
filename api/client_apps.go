package api

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"net/http"
	"strconv"
	"time"

	"github.com/holdfast/holdfast"
)

// Info tells which agent answers.
func (c *Client) Info(ctx context.Context) (Info, error) {
	return get[Info](ctx, c, call{method: http.MethodGet, path: at("info")})
}

// Apps lists all apps.
func (c *Client) Apps(ctx context.Context) ([]AppView, error) {
	return get[[]AppView](ctx, c, call{method: http.MethodGet, path: at("apps")})
}

// App returns one app. ErrNotFound.
func (c *Client) App(ctx context.Context, app string) (AppView, error) {
	return get[AppView](ctx, c, call{method: http.MethodGet, path: at("apps", app)})
}

// WatchApp yields the app as it is at revision after or later, and again after each change, until it is gone.
func (c *Client) WatchApp(ctx context.Context, app string, after int64) iter.Seq2[AppView, error] {
	q := values()
	if after > 0 {
		q.Set("after", strconv.FormatInt(after, 10))
	}
	return stream[AppView](ctx, c, call{method: http.MethodGet, path: at("apps", app, "watch"), query: q})
}

// WatchRollout is like WatchApp, but also yields the server's verdict on the change that r describes. The sequence continues after
// RolloutStatus.Done, until the caller stops or the app is removed.
func (c *Client) WatchRollout(ctx context.Context, app string, r RolloutRequest) iter.Seq2[RolloutStatus, error] {
	before, err := json.Marshal(r.Before)
	if err != nil {
		return func(yield func(RolloutStatus, error) bool) {
			yield(RolloutStatus{}, fmt.Errorf("encode request: %w", err))
		}
	}
	q := values("after", strconv.FormatInt(r.After, 10), "before", string(before), "started", flag(r.Started), "healthy", flag(r.Healthy))
	return stream[RolloutStatus](ctx, c, call{method: http.MethodGet, path: at("apps", app, "rollout"), query: q})
}

// DeployOptions modify a deployment.
type DeployOptions struct {
	DryRun bool // report the changes without making them or pulling images
	NoDeps bool // drop dependencies on services that are neither deployed nor in the deployment
}

// Deploy is DeployWith with only the DryRun option.
func (c *Client) Deploy(ctx context.Context, d holdfast.Deployment, dryRun bool) (Changes, error) {
	return c.DeployWith(ctx, d, DeployOptions{DryRun: dryRun})
}

// DeployWith creates or updates an app. It returns when the change is committed; use WatchRollout to wait for the result.
//
// The server pins each image to a digest and pulls it if necessary, with the agent's registry credentials. If a pull fails, nothing is
// deployed. To use other credentials or to show progress, call Pull first and deploy the pinned reference.
func (c *Client) DeployWith(ctx context.Context, d holdfast.Deployment, opt DeployOptions) (Changes, error) {
	q := values("dryRun", flag(opt.DryRun), "noDeps", flag(opt.NoDeps))
	return get[Changes](ctx, c, call{method: http.MethodPut, path: at("apps", d.Name), query: q, json: d})
}

// Down takes the app down; it returns before the app is gone. Replicas have grace from the stop signal to SIGKILL; nil: as their services
// say, here and below.
func (c *Client) Down(ctx context.Context, app string, grace *holdfast.Duration, dryRun bool) (Changes, error) {
	return get[Changes](ctx, c, call{method: http.MethodDelete, path: at("apps", app), query: values("dryRun", flag(dryRun), "grace", graceText(grace))})
}

func graceText(d *holdfast.Duration) string {
	if d == nil {
		return ""
	}
	return d.String()
}

// Service returns one service. ErrNotFound.
func (c *Client) Service(ctx context.Context, app, service string) (ServiceView, error) {
	return get[ServiceView](ctx, c, call{method: http.MethodGet, path: at("apps", app, "services", service)})
}

// Releases lists a service's releases, newest first.
func (c *Client) Releases(ctx context.Context, app, service string) ([]holdfast.Release, error) {
	return get[[]holdfast.Release](ctx, c, call{method: http.MethodGet, path: at("apps", app, "services", service, "releases")})
}

// Safety returns what each service of an app survives, sorted by service.
func (c *Client) Safety(ctx context.Context, app string) ([]SafetyReport, error) {
	return get[[]SafetyReport](ctx, c, call{method: http.MethodGet, path: at("apps", app, "safety")})
}

// Whereabouts says where each replica of a service is and why. ErrNotFound.
func (c *Client) Whereabouts(ctx context.Context, app, service string) (PlacementReport, error) {
	return get[PlacementReport](ctx, c, call{method: http.MethodGet, path: at("apps", app, "services", service, "whereabouts")})
}

// Scale sets how many replicas of a service run.
func (c *Client) Scale(ctx context.Context, app, service string, replicas int) (Changes, error) {
	return c.verb(ctx, app, service, "scale", map[string]int{"replicas": replicas}, false)
}

// ScaleByLoad takes back the number of replicas that was set.
func (c *Client) ScaleByLoad(ctx context.Context, app, service string) (Changes, error) {
	return c.verb(ctx, app, service, "scale", map[string]bool{"auto": true}, false)
}

// Rollback goes back to a release; 0 is the last one whose rollout completed.
func (c *Client) Rollback(ctx context.Context, app, service string, release int, dryRun bool) (Changes, error) {
	return c.verb(ctx, app, service, "rollback", map[string]int{"release": release}, dryRun)
}

// Pause holds a rollout where it is.
func (c *Client) Pause(ctx context.Context, app, service string) (Changes, error) {
	return c.verb(ctx, app, service, "pause", nil, false)
}

// Resume lets a held rollout go on.
func (c *Client) Resume(ctx context.Context, app, service string) (Changes, error) {
	return c.verb(ctx, app, service, "resume", nil, false)
}

// Promote gives a release that serves as a canary all clients.
func (c *Client) Promote(ctx context.Context, app, service string) (Changes, error) {
	return c.verb(ctx, app, service, "promote", nil, false)
}

// Restart replaces all replicas of a service as an update does.
func (c *Client) Restart(ctx context.Context, app, service string, grace *holdfast.Duration) (Changes, error) {
	return c.ending(ctx, app, service, "restart", grace)
}

// RemoveService removes a service; its volumes stay. It returns before the service is gone.
func (c *Client) RemoveService(ctx context.Context, app, service string, grace *holdfast.Duration) (Changes, error) {
	return c.ending(ctx, app, service, "remove", grace)
}

// StopService ends all replicas of a service, until StartService or the next deployment.
func (c *Client) StopService(ctx context.Context, app, service string, grace *holdfast.Duration) (Changes, error) {
	return c.ending(ctx, app, service, "stop", grace)
}

// StartService gives a stopped service its replicas again.
func (c *Client) StartService(ctx context.Context, app, service string) (Changes, error) {
	return c.verb(ctx, app, service, "start", nil, false)
}

// RunJob starts a job once.
func (c *Client) RunJob(ctx context.Context, app, service string) (Changes, error) {
	return c.verb(ctx, app, service, "run", nil, false)
}

// ending is a verb that ends replicas.
func (c *Client) ending(ctx context.Context, app, service, name string, grace *holdfast.Duration) (Changes, error) {
	return get[Changes](ctx, c, call{method: http.MethodPost, path: at("apps", app, "services", service, name), query: values("grace", graceText(grace))})
}

func (c *Client) verb(ctx context.Context, app, service, name string, body any, dryRun bool) (Changes, error) {
	return get[Changes](ctx, c, call{
		method: http.MethodPost, path: at("apps", app, "services", service, name),
		query: values("dryRun", flag(dryRun)), json: body,
	})
}

// LogsRequest chooses lines of an app's logs.
type LogsRequest struct {
	Services []string
	Replicas []string
	Since    time.Time
	Until    time.Time // not with Follow
	Tail     int       // of each slot; below 0 all
	Follow   bool
}

// Logs yields lines of an app's replicas in the order of time.
func (c *Client) Logs(ctx context.Context, app string, r LogsRequest) iter.Seq2[LogLine, error] {
	q := values("follow", flag(r.Follow), "tail", strconv.Itoa(r.Tail), "since", timeText(r.Since), "until", timeText(r.Until))
	q["service"], q["replica"] = r.Services, r.Replicas
	return stream[LogLine](ctx, c, call{method: http.MethodGet, path: at("apps", app, "logs"), query: q})
}

func timeText(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Format(time.RFC3339Nano)
}

// EventsRequest chooses events.
type EventsRequest struct {
	App, Service string
	Since, Until time.Time
	Tail         int // of those already there; below 0 all
	Follow       bool
}

// Events yields events, oldest first.
func (c *Client) Events(ctx context.Context, r EventsRequest) iter.Seq2[holdfast.Event, error] {
	q := values("app", r.App, "service", r.Service, "follow", flag(r.Follow), "tail", strconv.Itoa(r.Tail), "since", timeText(r.Since), "until", timeText(r.Until))
	return stream[holdfast.Event](ctx, c, call{method: http.MethodGet, path: at("events"), query: q})
}

// Advice returns what replicas of an app's services, or of all for "", used, and what to set for them.
func (c *Client) Advice(ctx context.Context, app, service string) ([]ServiceAdvice, error) {
	return get[[]ServiceAdvice](ctx, c, call{method: http.MethodGet, path: at("advice"), query: values("app", app, "service", service)})
}

// Scaling returns why services of an app, or of all for "", have as many replicas as they have by their load. It is empty while no
// node leads the cluster.
func (c *Client) Scaling(ctx context.Context, app, service string) ([]ServiceScaling, error) {
	return get[[]ServiceScaling](ctx, c, call{method: http.MethodGet, path: at("scaling"), query: values("app", app, "service", service)})
}

// Stats yields rounds of readings of the replicas of an app, or of all for ""; rounds 0 goes on until ctx ends.
func (c *Client) Stats(ctx context.Context, app, service string, interval time.Duration, rounds int) iter.Seq2[Usage, error] {
	q := values("app", app, "service", service, "interval", interval.String(), "rounds", strconv.Itoa(rounds))
	return stream[Usage](ctx, c, call{method: http.MethodGet, path: at("stats"), query: q})
}

// RouteStats yields rounds of what gateways have counted of the routes of an app, or of all for ""; rounds 0 goes on until ctx
// ends.
func (c *Client) RouteStats(ctx context.Context, app, service string, interval time.Duration, rounds int) iter.Seq2[RouteStats, error] {
	q := values("app", app, "service", service, "interval", interval.String(), "rounds", strconv.Itoa(rounds))
	return stream[RouteStats](ctx, c, call{method: http.MethodGet, path: at("stats", "routes"), query: q})
}

// Nodes lists the nodes.
func (c *Client) Nodes(ctx context.Context) ([]holdfast.Node, error) {
	return get[[]holdfast.Node](ctx, c, call{method: http.MethodGet, path: at("nodes")})
}

// Routes lists the gateway's routes.
func (c *Client) Routes(ctx context.Context) ([]RouteView, error) {
	return get[[]RouteView](ctx, c, call{method: http.MethodGet, path: at("routes")})
}

// MatchRoute says which route a request takes; one with an empty Route is taken by none.
func (c *Client) MatchRoute(ctx context.Context, r RouteRequest) (RouteMatch, error) {
	query := values("host", r.Host, "path", r.Path, "method", r.Method, "query", r.Query)
	for name, all := range r.Header {
		for _, value := range all {
			query.Add("header", name+": "+value)
		}
	}
	return get[RouteMatch](ctx, c, call{method: http.MethodGet, path: at("routes", "match"), query: query})
}
