package compose

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/docker/go-units"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// mode sets the service's mode and replica count.
func (e *entry) mode() {
	if e.job {
		e.spec.Mode = holdfast.Job
		return
	}
	d := cmp.Or(e.c.Deploy, &types.DeployConfig{})
	switch d.Mode {
	case "", "replicated":
		e.spec.Mode = holdfast.Replicated
	case "global":
		e.spec.Mode = holdfast.Global
	case "replicated-job", "global-job":
		e.cannot(at("deploy", "mode"), "%s is not supported: define it under the top-level jobs", d.Mode)
	default:
		e.bad(at("deploy", "mode"), "unknown mode %q: use replicated or global", d.Mode)
	}
	if d.Mode == "" {
		e.defaulted = append(e.defaulted, "mode")
	}
	e.replicas(d)
}

func (e *entry) replicas(d *types.DeployConfig) {
	key := at("deploy", "replicas")
	n := d.Replicas
	if e.c.Scale != nil {
		if n != nil && *n != *e.c.Scale {
			e.bad(at("scale"), "%d here and %d in deploy.replicas: use only one", *e.c.Scale, *n)
		}
		key, n = at("scale"), e.c.Scale
	}
	switch {
	case e.spec.Mode == holdfast.Global && n != nil:
		e.remark(key, "has no effect: a global service has one replica on each node")
	case e.spec.Mode == holdfast.Global:
	case n == nil:
		fill(e, "replicas", &e.spec.Replicas, 1, false)
	case validate.Replicas(e.rules(key...), *n):
		e.spec.Replicas = *n
	}
}

// several reports whether more than one replica may run.
func (e *entry) several() bool { return validate.MultiReplica(&e.spec) }

// restart sets the restart policy from deploy.restart_policy, else restart, else the default.
func (e *entry) restart() {
	r := &e.spec.Restart
	set := e.restartKey()
	if e.c.Deploy != nil && e.c.Deploy.RestartPolicy != nil {
		set = e.restartPolicy(e.c.Deploy.RestartPolicy) || set
	}
	switch {
	case set:
	case e.oneShot && !e.job && r.MaxAttempts == 0: // do not rerun a half-finished migration by default
		fill(e, "restart.condition", &r.Condition, "none", false)
	case e.job, e.oneShot:
		fill(e, "restart.condition", &r.Condition, "on-failure", false)
		fill(e, "restart.maxAttempts", &r.MaxAttempts, defaultOneShotRetries, r.MaxAttempts != 0)
	case e.isServer():
		fill(e, "restart.condition", &r.Condition, "any", false)
	default: // it may be meant to exit, like a migration
		fill(e, "restart.condition", &r.Condition, "on-failure", false)
	}
	if e.oneShot && r.Condition == "any" { // often inherited from a shared YAML anchor
		r.Condition = "on-failure"
		e.remark(at(), "other services wait for it to complete, so it is restarted only when it fails")
	}
	fill(e, "restart.delay", &r.Delay, defaultRestartDelay, e.sets("deploy", "restart_policy", "delay"))
	fill(e, "restart.maxDelay", &r.MaxDelay, max(defaultRestartMax, r.Delay), false)
	fill(e, "restart.window", &r.Window, defaultRestartWindow, e.sets("deploy", "restart_policy", "window"))
}

// isServer reports whether the Compose file shows the service to be a long-running server.
func (e *entry) isServer() bool {
	database := e.databaseName() != "" && (len(e.c.Command) == 0 || len(e.c.Volumes) > 0) // otherwise it is a client, as in image: postgres, command: psql
	return e.spec.Static != nil || e.spec.Fleet != nil || database || len(e.c.Ports)+len(e.c.Expose)+len(e.spec.Routes) > 0 || e.spec.Health != (holdfast.Health{})
}

// restartKey reads Compose's restart: no, always, on-failure[:n], unless-stopped.
func (e *entry) restartKey() bool {
	r := &e.spec.Restart
	word, count, counted := strings.Cut(e.c.Restart, ":")
	switch word {
	case "":
		return false
	case "no":
		r.Condition = "none"
	case "always", "unless-stopped":
		r.Condition = "any"
	case "on-failure":
		r.Condition = "on-failure"
		if counted {
			n, err := strconv.ParseUint(count, 10, 31)
			if err != nil {
				e.bad(at("restart"), "%q: on-failure takes a number of attempts, as in on-failure:5", e.c.Restart)
			}
			r.MaxAttempts = int(n)
		}
		return true
	default:
		e.bad(at("restart"), "unknown policy %q: use no, always, on-failure, on-failure:<attempts> or unless-stopped", e.c.Restart)
	}
	if counted {
		e.bad(at("restart"), "%q: only on-failure takes a number of attempts", e.c.Restart)
	}
	return true
}

func (e *entry) restartPolicy(p *types.RestartPolicy) bool {
	r := &e.spec.Restart
	if p.Delay != nil {
		r.Delay = holdfast.Duration(*p.Delay)
	}
	if p.Window != nil {
		r.Window = holdfast.Duration(*p.Window)
	}
	if p.MaxAttempts != nil {
		r.MaxAttempts = int(min(*p.MaxAttempts, 1<<31-1))
	}
	if p.Condition == "" {
		return false
	}
	r.Condition = p.Condition
	return true
}

// updates sets the update and rollback policies.
func (e *entry) updates() {
	d := cmp.Or(e.c.Deploy, &types.DeployConfig{})
	order := "start-first"
	if single := e.c.ContainerName != "" && !e.isServer(); single || e.stopFirst() != "" { // single: a singleton, such as a scheduler
		order = "stop-first"
	}
	e.spec.Update = e.update("update_config", d.UpdateConfig, holdfast.Update{
		Order: order, Parallelism: defaultParallelism, Monitor: defaultMonitor, FailureAction: "rollback",
	})
	back := e.spec.Update
	e.spec.Update.Canary = e.x.Canary
	back.FailureAction, back.Parallelism, back.Delay, back.MaxFailureRatio = "pause", 0, 0, 0
	e.spec.Rollback = e.update("rollback_config", d.RollbackConfig, back)
}

// stopFirst returns why an old replica must stop before its successor starts, or "".
func (e *entry) stopFirst() string { return validate.StopFirst(&e.spec, e.dataMount() != "") }

// update reads update_config or rollback_config over its defaults.
func (e *entry) update(key string, c *types.UpdateConfig, u holdfast.Update) holdfast.Update {
	where := func(k string) []any { return at("deploy", key, k) }
	set := func(k, specKey string) bool {
		if c != nil && e.sets(where(k)...) {
			return true
		}
		e.defaulted = append(e.defaulted, map[string]string{"update_config": "update.", "rollback_config": "rollback."}[key]+specKey)
		return false
	}
	if set("order", "order") {
		u.Order = c.Order
		if why := e.stopFirst(); u.Order == "start-first" && why != "" {
			e.bad(where("order"), "start-first cannot be used: %s", why)
		}
	}
	if set("parallelism", "parallelism") && c.Parallelism != nil {
		u.Parallelism = int(min(*c.Parallelism, validate.MaxReplicas))
	}
	if set("delay", "delay") {
		u.Delay = holdfast.Duration(c.Delay)
	}
	if set("monitor", "monitor") {
		u.Monitor = holdfast.Duration(c.Monitor)
	}
	if set("failure_action", "failureAction") {
		u.FailureAction = c.FailureAction
	}
	if set("max_failure_ratio", "maxFailureRatio") {
		u.MaxFailureRatio = decimal(c.MaxFailureRatio)
	}
	u.Deadline = deadline(e.spec.Health.Readiness)
	return u
}

func (e *entry) placement() {
	if e.c.Deploy == nil {
		return
	}
	p := e.c.Deploy.Placement
	for i, text := range p.Constraints {
		if strings.ReplaceAll(text, " ", "") == "node.role==worker" {
			e.note(e.at.at("deploy", "placement", "constraints", i), text, "has no effect, because every node is a worker: node.role != manager excludes the members")
		}
		text = strings.Replace(text, "engine.labels.", "node.labels.", 1)
		e.spec.Placement.Constraints = append(e.spec.Placement.Constraints, text)
	}
	for _, pref := range p.Preferences {
		e.spec.Placement.Spread = append(e.spec.Placement.Spread, strings.Replace(pref.Spread, "engine.labels.", "node.labels.", 1))
	}
	e.spec.Placement.MaxPerNode = int(min(p.MaxReplicas, validate.MaxReplicas))
}

func (e *entry) logging() {
	c, out := cmp.Or(e.c.Logging, &types.LoggingConfig{}), &e.spec.Logging
	options := c.Options
	out.Driver = c.Driver
	if !slices.Contains([]string{"", "json-file", "local", "none"}, c.Driver) {
		e.remark(at("logging", "driver"), "logs are not forwarded: they stay on the node; read them with `holdfast logs`")
		out.Driver, options = "", nil
	}
	for _, name := range sortedKeys(options) {
		where, value := at("logging", "options", name), options[name]
		switch name {
		case "max-size":
			n, err := units.RAMInBytes(value)
			if err != nil || n <= 0 {
				e.bad(where, "%q is not a size such as 10m", value)
			}
			out.MaxBytes = max(n, 4096)
		case "max-file":
			n, err := strconv.ParseUint(value, 10, 16)
			if err != nil || n == 0 {
				e.bad(where, "%q is not a number of files", value)
			}
			out.MaxFiles = int(n)
		default:
			e.remark(where, "has no effect: only max-size and max-file are supported")
		}
	}
	fill(e, "logging.maxBytes", &out.MaxBytes, defaultLogBytes, out.MaxBytes != 0)
	fill(e, "logging.maxFiles", &out.MaxFiles, defaultLogFiles, out.MaxFiles != 0)
}
