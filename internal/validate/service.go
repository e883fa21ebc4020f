package validate

import (
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Service checks s, except for its mounts, ports, routes and capabilities. Those are checked
// individually, because a Spec orders them differently from the Compose file.
func Service(at At, s *holdfast.Spec) {
	x := at.Key("x-holdfast")
	x.Key("kind").oneOf("kind", string(s.Kind), "stateless", "stateful")
	isolation(at, s)
	Replicas(at.Key("deploy", "replicas"), s.Replicas)
	image(at.Key("image"), s.Image)
	if !slices.Contains([]string{"", "runc", "crun"}, s.Runtime) {
		at.Key("runtime").cannot("%q is not supported: use runc or crun, or omit it for the built-in runtime", s.Runtime)
	}
	process(at, &s.Process)
	security(at, s)
	resources(at, &s.Resources)
	fileMounts(at, s.Files)
	networking(at, s)
	proxyProtocol(at, s)
	clientConnections(at, s)
	portRanges(at, s)
	drain(x.Key("drain"), s)
	probe(x.Key("health", "readiness"), s.Health.Readiness)
	probe(x.Key("health", "liveness"), s.Health.Liveness)
	hooks(at, &s.Hooks)
	restart(at.Key("deploy", "restart_policy"), &s.Restart)
	update(at.Key("deploy", "update_config"), &s.Update)
	rollback(at.Key("deploy", "rollback_config"), s)
	order(at.Key("deploy"), s)
	canary(x.Key("canary"), s)
	placement(at, &s.Placement)
	binpack(x.Key("placement"), s)
	logging(at.Key("logging"), &s.Logging)
	static(x.Key("static"), s.Static)
	staticService(at, s)
	scale(x.Key("scale"), s)
	sessions(at, s)
	fleet(at, s)
	database(at, s)
	for i, t := range s.Triggers {
		trigger(at.Key("triggers", "schedule", i), t)
	}
	if s.Mode == holdfast.Job && len(s.Routes) > 0 {
		x.Key("route").bad("a job cannot have routes")
	}
	if s.OneOff != nil && s.Mode != holdfast.Job {
		at.bad("a one-off run must be a job")
	}
}

// Replicas checks a number of replicas, and reports whether it is valid.
func Replicas(at At, n int) bool {
	ok := n >= 0 && n <= MaxReplicas
	if !ok {
		at.bad("%d replicas: must be between 0 and %d", n, MaxReplicas)
	}
	return ok
}

// image checks a reference that a user wrote. Built images are named after their app and service, whose names allow more.
func image(at At, ref string) {
	if ref != "" && !strings.HasPrefix(ref, "holdfast.local/") {
		at.problem(ImageProblem(ref))
	}
}

func probe(at At, p *holdfast.Probe) {
	if p == nil {
		return
	}
	between(at.Key("retries"), p.Retries, 0, MaxRetries)
	notNegative(at, p.Interval, p.Timeout, p.StartPeriod, p.StartInterval)
	switch ways := count(p.HTTP != nil, p.TCP != 0, len(p.Exec) > 0); { // none: it adjusts the image's check
	case ways > 1:
		at.bad("needs exactly one of http, tcp and exec")
	case ways == 1 && (p.Interval == 0 || p.Timeout == 0):
		at.bad("needs an interval and a timeout")
	}
	if h := p.HTTP; h != nil {
		if h.Port == 0 {
			at.Key("http").bad("needs a port")
		}
		if !strings.HasPrefix(h.Path, "/") || strings.ContainsAny(h.Path, " \r\n#") {
			at.Key("http", "path").bad("%q must start with / and have no spaces", h.Path)
		}
		if h.Host != "" {
			at.Key("http", "host").hostname(h.Host)
		}
	}
}

// count returns how many of conditions hold.
func count(conditions ...bool) int {
	return len(slices.DeleteFunc(conditions, func(holds bool) bool { return !holds }))
}

func hooks(at At, all *holdfast.Hooks) {
	for i, h := range all.PreStart {
		image(at.Key("pre_start", i, "image"), h.Image)
		if len(h.Command) == 0 {
			at.Key("pre_start", i).bad("needs a command: it is run as it is, without the image's entrypoint")
		}
	}
	for key, list := range map[string][]holdfast.Hook{"post_start": all.PostStart, "pre_stop": all.PreStop} {
		for i, h := range list {
			if len(h.Command) == 0 {
				at.Key(key, i, "command").bad("is empty: set a command")
			}
		}
	}
}

func restart(at At, r *holdfast.Restart) {
	at.Key("condition").oneOf("condition", r.Condition, "any", "on-failure", "none")
	at.Key("delay").Duration(min(r.Delay, r.MaxDelay))
	at.Key("window").Duration(r.Window)
	notNegative(at.Key("max_attempts"), r.MaxAttempts)
}

func update(at At, u *holdfast.Update) {
	at.Key("order").oneOf("order", u.Order, "start-first", "stop-first")
	at.Key("failure_action").oneOf("action", u.FailureAction, "rollback", "pause", "continue")
	between(at.Key("parallelism"), u.Parallelism, 0, MaxReplicas)
	between(at.Key("max_failure_ratio"), u.MaxFailureRatio, 0, 1)
	at.Key("delay").Duration(u.Delay)
	at.Key("monitor").Duration(u.Monitor)
	at.Duration(u.Deadline)
}

func rollback(at At, s *holdfast.Spec) {
	update(at, &s.Rollback)
	if s.Rollback.FailureAction == "rollback" {
		at.Key("failure_action").bad("a rollback cannot be rolled back: use pause or continue")
	}
}

func canary(at At, s *holdfast.Spec) {
	c := s.Update.Canary
	if c == nil {
		return
	}
	between(at.Key("percent"), c.Percent, 0, 99)
	at.token("header", c.Header)
	at.token("cookie", c.Cookie)
	if *c == (holdfast.Canary{}) {
		at.bad("needs percent, header or cookie")
	}
	switch {
	case s.OneOff != nil:
	case s.Mode == holdfast.Job:
		at.bad("a job has no clients")
	case s.Kind == holdfast.Stateful:
		at.cannot("requires a stateless service: the sessions and data of a stateful service have a single owner")
	case s.Mode != holdfast.Replicated && s.Mode != "":
		at.bad("requires a replicated service")
	case s.Update.Order == "stop-first":
		at.bad("needs update_config.order start-first: both releases run side by side")
	case len(s.Routes) == 0:
		at.bad("splits only routed requests: set route as well")
	}
}

var constraint = regexp.MustCompile(`^\s*(node\.(?:id|hostname|name|role|platform\.os|platform\.arch|labels\.[\w.\-/]+))\s*(==|!=)\s*(\S.*)$`)

func placement(at At, p *holdfast.Placement) {
	for i, text := range p.Constraints {
		if !constraint.MatchString(text) {
			at.Key("deploy", "placement", "constraints", i).Item(text).bad("%q is not a constraint: write node.labels.<name> == <value>, or != and node.id, node.hostname, node.role, node.platform.os, node.platform.arch", text)
		}
	}
	for i, spread := range p.Spread {
		if label, ok := strings.CutPrefix(spread, "node.labels."); (!ok || label == "") && spread != "node.id" && spread != "node.hostname" {
			at.Key("deploy", "placement", "preferences", i, "spread").bad("%q is not a node label: write node.labels.<name>, node.id or node.hostname", spread)
		}
	}
	between(at.Key("deploy", "placement", "max_replicas_per_node"), p.MaxPerNode, 0, MaxReplicas)
}

func binpack(at At, s *holdfast.Spec) {
	switch {
	case !s.Placement.Binpack:
	case s.Mode == holdfast.Global:
		at.bad("a global service runs on every node: remove it")
	case s.Resources.ReservedMemBytes == 0 && s.Resources.ReservedCPUs == 0:
		at.bad("binpack needs a reservation to tell when a node is full: set memory or cpus under deploy.resources.reservations")
	}
}

func logging(at At, l *holdfast.Logging) {
	at.Key("driver").oneOf("driver", l.Driver, "json-file", "local", "none")
	between(at.Key("options", "max-file"), l.MaxFiles, 0, 1<<16-1)
	if l.MaxBytes != 0 && l.MaxBytes < 4096 {
		at.Key("options", "max-size").bad("must be at least 4k")
	}
}

func trigger(at At, t holdfast.Trigger) {
	at.Key("cron").Item(t.Cron).problem(cronProblem(t.Cron))
	if !isTimezone(t.Timezone) {
		at.Key("timezone").bad("unknown time zone %q: write a name such as Europe/Berlin, or omit it for UTC", t.Timezone)
	}
	at.Key("concurrency").oneOf("word", t.Concurrency, "forbid", "queue")
	at.Key("missed_fires").oneOf("word", t.MissedFires, "one", "skip")
}

func static(at At, s *holdfast.Static) {
	if s == nil {
		return
	}
	for i, name := range s.Index {
		if strings.Contains(name, "/") {
			at.Key("index", i).bad("%q must be a file name, not a path", name)
		}
	}
	for key, name := range map[string]string{"fallback": s.Fallback, "not_found": s.NotFound} {
		if name != "" && !filepath.IsLocal(name) {
			at.Key(key).bad("%q is not a path inside the site", name)
		}
	}
	for _, rule := range s.Cache {
		glob := rule.Glob
		at.Key("cache", glob).Duration(rule.MaxAge)
		for segment := range strings.SplitSeq(glob, "/") {
			if _, err := path.Match(segment, ""); err != nil || glob == "" {
				at.Key("cache", glob).bad("%q is not a pattern: use *, ?, [a-z] and ** for any directories", glob)
				break
			}
		}
	}
}
