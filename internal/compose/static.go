package compose

import (
	"path"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// staticSection is x-holdfast.static, a directory that the gateways serve.
type staticSection struct {
	holdfast.Static
	Dir string
}

// readStatic reads static: a folder, or a mapping with dir and how it is served.
func (e *entry) readStatic(r *reader) *staticSection {
	if _, ok := r.get("static"); !ok {
		return nil
	}
	s := &staticSection{Static: holdfast.Static{Index: []string{"index.html"}, Precompressed: true}}
	dir, where := e.readDir(r, "static", "the files", func(o *reader) { e.staticKeys(o, s) })
	if s.Dir = dir; dir != "" && !isDir(dir) {
		e.bad(where, "directory of the static site does not exist: %s", displayName(s.Dir))
	}
	return s
}

func (e *entry) staticKeys(o *reader, s *staticSection) {
	if list := o.texts("index"); list != nil {
		s.Index = list
	}
	if _, ok := o.get("precompressed"); ok {
		s.Precompressed = o.flag("precompressed")
	}
	s.Fallback, s.NotFound = e.siteFile(o, s, "fallback"), e.siteFile(o, s, "not_found")
	c := o.section("cache")
	if c == nil {
		return
	}
	for _, glob := range sortedKeys(c.m) {
		s.Cache = append(s.Cache, e.siteCache(c, glob))
	}
	slices.SortStableFunc(s.Cache, func(a, b holdfast.SiteCache) int { return len(b.Glob) - len(a.Glob) })
}

// siteFile reads the path of a file of the site.
func (e *entry) siteFile(o *reader, s *staticSection, key string) string {
	name := o.text(key)
	if name == "" {
		return ""
	}
	clean := strings.TrimPrefix(path.Clean("/"+name), "/")
	if dir, ok := o.m["dir"].(string); ok && !isFile(path.Join(e.localPath(o.at("dir"), dir), clean)) {
		e.bad(o.at(key), "the site has no file %s", clean)
	}
	return clean
}

// siteCache reads one rule: immutable, no-cache, or a duration.
func (e *entry) siteCache(c *reader, glob string) holdfast.SiteCache {
	rule := holdfast.SiteCache{Glob: glob}
	switch text, _ := c.m[glob].(string); text {
	case "immutable":
		rule.Immutable = true
	case "no-cache":
	default:
		d, err := parseDuration(text)
		if err != nil || d <= 0 {
			e.bad(c.at(glob), "must be immutable, no-cache, or a duration such as 5m or 24h")
		}
		rule.MaxAge = d
	}
	return rule
}

// staticPort is a placeholder port for a static site's routes. Nothing listens on it.
const staticPort = 80

// staticAllows lists the service keys that a static site may have. staticDeployAllows lists those
// under deploy.
var staticAllows = []string{
	"x-holdfast", "image", "pull_policy", "ports", "depends_on", "profiles", "extends", "labels", "annotations", "deploy",
	"stop_grace_period", "platform",
}

var staticDeployAllows = []string{"mode", "labels", "update_config", "rollback_config", "placement"}

// convertStatic fills in the Spec of a static site. It rejects container settings.
func (e *entry) convertStatic() {
	e.refuseContainerKeys()
	if e.job {
		e.bad(at("x-holdfast", "static"), "a job cannot be a static site: define it as a service")
	}
	if e.x.Readiness != nil || e.x.Liveness != nil {
		e.bad(at("x-holdfast", "health"), "a static site has no container to probe: it is ready when its files are available")
	}
	if e.x.Kind == holdfast.Stateful {
		e.bad(at("x-holdfast", "kind"), "a static site is always stateless")
	}
	if e.x.Sessions != nil {
		e.bad(at("x-holdfast", "sessions"), "a static site has no sessions: remove it")
	}
	if e.x.Canary != nil {
		e.cannot(at("x-holdfast", "canary"), "is not supported for static sites: all files are served from one release")
	}
	if e.spec.ProxyProtocol != "" {
		e.bad(at("x-holdfast", "proxy_protocol"), "does not apply to a static site: HTTP requests carry X-Forwarded-For")
		e.spec.ProxyProtocol = ""
	}
	if e.spec.ClientConnections != 0 {
		e.bad(at("x-holdfast", "client_connections"), "does not apply to a static site: use rate_limit on the route")
		e.spec.ClientConnections = 0
	}
	e.spec.Static = &e.x.Static.Static
	e.spec.Kind, e.spec.KindReason = holdfast.Stateless, "static files"
	e.spec.Mode = holdfast.Global
	e.stopGrace()
	e.ports()
	e.routes()
	e.traefik()
	e.fleet()
	e.dependencies()
	e.restart()
	e.updates()
	e.placement()
	e.labels()
}

func (e *entry) refuseContainerKeys() {
	refuse := func(allowed []string, where ...any) { // repeated problems are reported once
		if !slices.Contains(allowed, where[len(where)-1].(string)) && e.sets(where...) {
			e.bad(where, "a static site has no container: remove it")
		}
	}
	for _, k := range Keys() {
		rest, ok := strings.CutPrefix(k.Path, "services.*.")
		if !ok {
			continue
		}
		parts := strings.Split(rest, ".")
		refuse(staticAllows, parts[0])
		if parts[0] == "deploy" && len(parts) > 1 {
			refuse(staticDeployAllows, "deploy", parts[1])
		}
	}
	if d := e.c.Deploy; d != nil && d.Mode != "" && d.Mode != "global" {
		e.bad(at("deploy", "mode"), "a static site is served by every node: use global, or remove it")
	}
}
