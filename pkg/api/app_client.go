package api

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"net/http"
	"strconv"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Info describes the agent.
func (c *Client) Info(ctx context.Context) (Info, error) {
	return get[Info](ctx, c, call{method: http.MethodGet, path: apiPath("info")})
}

// Apps lists all apps.
func (c *Client) Apps(ctx context.Context) ([]AppView, error) {
	return get[[]AppView](ctx, c, call{method: http.MethodGet, path: apiPath("apps")})
}

// App returns one app, or ErrNotFound.
func (c *Client) App(ctx context.Context, app string) (AppView, error) {
	return get[AppView](ctx, c, call{method: http.MethodGet, path: apiPath("apps", app)})
}

// WatchApp yields the app at revision after or later, and again after each change. The sequence ends when the app is
// removed.
func (c *Client) WatchApp(ctx context.Context, app string, after int64) iter.Seq2[AppView, error] {
	q := values()
	if after > 0 {
		q.Set("after", strconv.FormatInt(after, 10))
	}
	return stream[AppView](ctx, c, call{method: http.MethodGet, path: apiPath("apps", app, "watch"), query: q})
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
	q := values("after", strconv.FormatInt(r.After, 10), "started", flag(r.Started), "healthy", flag(r.Healthy))
	k := call{method: http.MethodPost, path: apiPath("apps", app, "rollout"), query: q, json: r.Before}
	if len(before) <= maxBaselineInQuery { // older agents have only this form
		k.method, k.json = http.MethodGet, nil
		q.Set("before", string(before))
	}
	return stream[RolloutStatus](ctx, c, k)
}

// maxBaselineInQuery is in bytes of JSON. Escaping at most triples them, and a node accepts 64 KiB of headers.
const maxBaselineInQuery = 20 << 10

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
	return get[Changes](ctx, c, call{method: http.MethodPut, path: apiPath("apps", d.Name), query: q, json: d})
}

// Down starts removing an app, and returns before it is gone. The grace period is the time from the stop signal to
// SIGKILL; nil uses each service's own setting. With dryRun it only reports the changes.
func (c *Client) Down(ctx context.Context, app string, grace *holdfast.Duration, dryRun bool) (Changes, error) {
	return get[Changes](ctx, c, call{method: http.MethodDelete, path: apiPath("apps", app), query: values("dryRun", flag(dryRun), "grace", graceText(grace))})
}

func graceText(d *holdfast.Duration) string {
	if d == nil {
		return ""
	}
	return d.String()
}

// Service returns one service, or ErrNotFound.
func (c *Client) Service(ctx context.Context, app, service string) (ServiceView, error) {
	return get[ServiceView](ctx, c, call{method: http.MethodGet, path: apiPath("apps", app, "services", service)})
}

// Releases lists a service's releases, newest first.
func (c *Client) Releases(ctx context.Context, app, service string) ([]holdfast.Release, error) {
	return get[[]holdfast.Release](ctx, c, call{method: http.MethodGet, path: apiPath("apps", app, "services", service, "releases")})
}

// SinglePoints lists an app's single points of failure. It returns ErrUnsupported on a single node and on Kubernetes.
func (c *Client) SinglePoints(ctx context.Context, app string) ([]SinglePoint, error) {
	return get[[]SinglePoint](ctx, c, call{method: http.MethodGet, path: apiPath("apps", app, "single-points")})
}

// Safety predicts the effect of each fault on each service of an app. The result is sorted by service.
func (c *Client) Safety(ctx context.Context, app string) ([]SafetyReport, error) {
	return get[[]SafetyReport](ctx, c, call{method: http.MethodGet, path: apiPath("apps", app, "safety")})
}

// Placement reports where each replica of a service runs and why, or returns ErrNotFound.
func (c *Client) Placement(ctx context.Context, app, service string) (PlacementReport, error) {
	return get[PlacementReport](ctx, c, call{method: http.MethodGet, path: apiPath("apps", app, "services", service, "placement")})
}

// Scale sets the number of replicas of a service.
func (c *Client) Scale(ctx context.Context, app, service string, replicas int) (Changes, error) {
	return c.serviceAction(ctx, app, service, "scale", map[string]int{"replicas": replicas}, false)
}

// ScaleByLoad clears the count set by Scale and resumes autoscaling.
func (c *Client) ScaleByLoad(ctx context.Context, app, service string) (Changes, error) {
	return c.serviceAction(ctx, app, service, "scale", map[string]bool{"auto": true}, false)
}

// Rollback returns a service to an earlier release. Release 0 means the last one whose rollout completed.
func (c *Client) Rollback(ctx context.Context, app, service string, release int, dryRun bool) (Changes, error) {
	return c.serviceAction(ctx, app, service, "rollback", map[string]int{"release": release}, dryRun)
}

// Disconnect stops waiting for the clients of a service's outgoing replicas. It returns holdfast.ErrConflict if there are none.
func (c *Client) Disconnect(ctx context.Context, app, service string) (Changes, error) {
	return c.serviceAction(ctx, app, service, "disconnect", nil, false)
}

// Pause pauses a service's rollout.
func (c *Client) Pause(ctx context.Context, app, service string) (Changes, error) {
	return c.serviceAction(ctx, app, service, "pause", nil, false)
}

// Resume resumes a paused rollout.
func (c *Client) Resume(ctx context.Context, app, service string) (Changes, error) {
	return c.serviceAction(ctx, app, service, "resume", nil, false)
}

// Promote sends all traffic to a service's canary release.
func (c *Client) Promote(ctx context.Context, app, service string) (Changes, error) {
	return c.serviceAction(ctx, app, service, "promote", nil, false)
}

// Restart replaces all replicas of a service, like an update. See Down for grace.
func (c *Client) Restart(ctx context.Context, app, service string, grace *holdfast.Duration) (Changes, error) {
	return c.stopAction(ctx, app, service, "restart", grace)
}

// RemoveService starts removing a service, and returns before it is gone. Its volumes are kept. See Down for grace.
func (c *Client) RemoveService(ctx context.Context, app, service string, grace *holdfast.Duration) (Changes, error) {
	return c.stopAction(ctx, app, service, "remove", grace)
}

// StopService stops all replicas of a service until StartService or the next deployment. See Down for grace.
func (c *Client) StopService(ctx context.Context, app, service string, grace *holdfast.Duration) (Changes, error) {
	return c.stopAction(ctx, app, service, "stop", grace)
}

// StartService starts a stopped service.
func (c *Client) StartService(ctx context.Context, app, service string) (Changes, error) {
	return c.serviceAction(ctx, app, service, "start", nil, false)
}

// RunJob starts a job once.
func (c *Client) RunJob(ctx context.Context, app, service string) (Changes, error) {
	return c.serviceAction(ctx, app, service, "run", nil, false)
}

// stopAction sends a service action that stops replicas.
func (c *Client) stopAction(ctx context.Context, app, service, name string, grace *holdfast.Duration) (Changes, error) {
	return get[Changes](ctx, c, call{method: http.MethodPost, path: apiPath("apps", app, "services", service, name), query: values("grace", graceText(grace))})
}

func (c *Client) serviceAction(ctx context.Context, app, service, name string, body any, dryRun bool) (Changes, error) {
	return get[Changes](ctx, c, call{
		method: http.MethodPost, path: apiPath("apps", app, "services", service, name),
		query: values("dryRun", flag(dryRun)), json: body,
	})
}

// LogsRequest selects lines of an app's logs.
type LogsRequest struct {
	Services []string
	Replicas []string
	Since    time.Time
	Until    time.Time // cannot be combined with Follow
	Tail     int       // newest lines per slot; negative means all
	Follow   bool
}

// Logs yields the log lines of an app's replicas in time order.
func (c *Client) Logs(ctx context.Context, app string, r LogsRequest) iter.Seq2[LogLine, error] {
	q := values("follow", flag(r.Follow), "tail", strconv.Itoa(r.Tail), "since", timeText(r.Since), "until", timeText(r.Until))
	q["service"], q["replica"] = r.Services, r.Replicas
	return stream[LogLine](ctx, c, call{method: http.MethodGet, path: apiPath("apps", app, "logs"), query: q})
}

func timeText(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Format(time.RFC3339Nano)
}

// EventsRequest selects events.
type EventsRequest struct {
	App, Service string
	Since, Until time.Time
	Tail         int // newest existing events; negative means all
	Follow       bool
}

// Events yields events, oldest first.
func (c *Client) Events(ctx context.Context, r EventsRequest) iter.Seq2[holdfast.Event, error] {
	q := values("app", r.App, "service", r.Service, "follow", flag(r.Follow), "tail", strconv.Itoa(r.Tail), "since", timeText(r.Since), "until", timeText(r.Until))
	return stream[holdfast.Event](ctx, c, call{method: http.MethodGet, path: apiPath("events"), query: q})
}

// Advice returns measured resource use, with recommended reservations and limits, per service. An empty app or service
// means all.
func (c *Client) Advice(ctx context.Context, app, service string) ([]ServiceAdvice, error) {
	return get[[]ServiceAdvice](ctx, c, call{method: http.MethodGet, path: apiPath("advice"), query: values("app", app, "service", service)})
}

// Scaling explains the replica count of each autoscaled service. An empty app or service means all. The result is empty
// while the cluster has no leader.
func (c *Client) Scaling(ctx context.Context, app, service string) ([]ServiceScaling, error) {
	return get[[]ServiceScaling](ctx, c, call{method: http.MethodGet, path: apiPath("scaling"), query: values("app", app, "service", service)})
}

// Stats yields the resource use of replicas once per interval. An empty app or service means all. If rounds is 0, it
// continues until ctx is done.
func (c *Client) Stats(ctx context.Context, app, service string, interval time.Duration, rounds int) iter.Seq2[Usage, error] {
	q := values("app", app, "service", service, "interval", interval.String(), "rounds", strconv.Itoa(rounds))
	return stream[Usage](ctx, c, call{method: http.MethodGet, path: apiPath("stats"), query: q})
}

// RouteStats yields the gateways' route counters once per interval. An empty app or service means all. If rounds is 0,
// it continues until ctx is done.
func (c *Client) RouteStats(ctx context.Context, app, service string, interval time.Duration, rounds int) iter.Seq2[RouteStats, error] {
	q := values("app", app, "service", service, "interval", interval.String(), "rounds", strconv.Itoa(rounds))
	return stream[RouteStats](ctx, c, call{method: http.MethodGet, path: apiPath("stats", "routes"), query: q})
}

// Nodes lists the nodes.
func (c *Client) Nodes(ctx context.Context) ([]holdfast.Node, error) {
	return get[[]holdfast.Node](ctx, c, call{method: http.MethodGet, path: apiPath("nodes")})
}

// Routes lists the gateway's routes.
func (c *Client) Routes(ctx context.Context) ([]RouteView, error) {
	return get[[]RouteView](ctx, c, call{method: http.MethodGet, path: apiPath("routes")})
}

// MatchRoute reports which route matches a request. RouteMatch.Route is empty if none does.
func (c *Client) MatchRoute(ctx context.Context, r RouteRequest) (RouteMatch, error) {
	query := values("host", r.Host, "path", r.Path, "method", r.Method, "query", r.Query)
	for name, all := range r.Header {
		for _, value := range all {
			query.Add("header", name+": "+value)
		}
	}
	return get[RouteMatch](ctx, c, call{method: http.MethodGet, path: apiPath("routes", "match"), query: query})
}
