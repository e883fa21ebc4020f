package compose

import (
	"cmp"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// extension is a service's x-holdfast section.
type extension struct {
	Kind      holdfast.Kind
	Readiness *holdfast.Probe
	Liveness  *holdfast.Probe
	Debian    *holdfast.DebianSource
	Go        *holdfast.GoSource
	Node      *holdfast.NodeSource
	Tar       string
	Canary    *holdfast.Canary
	Static    *staticSection
	Sessions  *holdfast.Sessions
}

// extension reads the entry's x-holdfast section. route and auth are read later by e.routes, which
// needs the ports, and scale by e.scale, which needs the mode.
func (e *entry) extension() *extension {
	x := &extension{}
	v, ok := e.c.Extensions["x-holdfast"]
	if !ok {
		return x
	}
	r := e.read(at("x-holdfast"), v)
	switch kind := holdfast.Kind(r.text("kind")); kind {
	case "", holdfast.Stateless, holdfast.Stateful:
		x.Kind = kind
	default:
		e.bad(r.at("kind"), "unknown kind %q: use stateless or stateful", kind)
	}
	if isolation := r.text("isolation"); isolation != holdfast.IsolationContainer { // naming the default changes nothing
		e.spec.Isolation = isolation
	}
	switch strategy := r.text("placement"); strategy {
	case "", "spread", "binpack":
		e.spec.Placement.Binpack = strategy == "binpack"
	default:
		e.bad(r.at("placement"), "unknown strategy %q: use spread or binpack", strategy)
	}
	e.readHealth(r, x)
	x.Go, x.Node, x.Debian = e.readGo(r), e.readNode(r), e.readDebian(r)
	if tar := r.text("tar"); tar != "" {
		x.Tar = e.localPath(r.at("tar"), tar)
		if !isFile(x.Tar) {
			e.bad(r.at("tar"), "image archive does not exist: %s", displayName(x.Tar))
		}
	}
	x.Static = e.readStatic(r)
	x.Canary = e.readCanary(r)
	x.Sessions = e.readSessions(r)
	e.spec.Database = e.readDatabase(r)
	e.spec.Fleet = e.readFleet(r)
	e.spec.ProxyProtocol = r.text("proxy_protocol")
	e.spec.ClientConnections, _ = r.number("client_connections", 1, validate.MaxCount)
	if _, ok := r.m["drain"]; ok {
		e.spec.Drain = new(r.duration("drain", 0, true))
	}
	r.get("route") // and auth: read with the routes, once ports are known
	r.get("auth")
	r.get("scale")
	r.done()
	return x
}

// localPath resolves a path relative to the project directory, or to that of the included file.
func (e *entry) localPath(where []any, name string) string {
	dir := e.dir
	if doc := e.files.docOf(e.at.at(where...)); doc != nil {
		dir = doc.dir
	}
	return absIn(dir, name)
}

func (e *entry) readHealth(r *reader, x *extension) {
	h := r.section("health")
	if h == nil {
		return
	}
	if p, ok := h.get("readiness"); ok {
		x.Readiness = e.probe(h.at("readiness"), p, defaultReadyInterval)
	}
	if p, ok := h.get("liveness"); ok {
		x.Liveness = e.probe(h.at("liveness"), p, defaultInterval)
	}
	h.done()
}

func (e *entry) probe(where []any, v any, interval holdfast.Duration) *holdfast.Probe {
	r := e.read(where, v)
	p := &holdfast.Probe{}
	ways := 0
	if v, ok := r.get("http"); ok {
		p.HTTP = e.httpProbe(r.at("http"), v)
		ways++
	}
	if port, ok := r.number("tcp", 1, 65535); ok {
		p.TCP = uint16(port)
	}
	if _, ok := r.m["tcp"]; ok {
		ways++
	}
	if v, ok := r.get("exec"); ok {
		p.Exec = e.execProbe(r, v)
		ways++
	}
	if ways != 1 {
		e.bad(where, "needs exactly one of http, tcp and exec")
	}
	timeout, start := defaultProbeTimeout, defaultNetStartInterval
	if p.Exec != nil {
		timeout, start = defaultTimeout, defaultStartInterval
	}
	p.Interval = r.duration("interval", interval, false)
	p.Timeout = r.duration("timeout", timeout, false)
	p.StartPeriod = r.duration("start_period", defaultStartPeriod, true)
	p.StartInterval = r.duration("start_interval", start, false)
	retries, _ := r.number("retries", 1, validate.MaxRetries)
	p.Retries = cmp.Or(retries, defaultRetries)
	r.done()
	return p
}

func (e *entry) httpProbe(where []any, v any) *holdfast.HTTPProbe {
	r := e.read(where, v)
	defer r.done()
	port, _ := r.number("port", 1, 65535)
	return &holdfast.HTTPProbe{Port: uint16(port), Path: cmp.Or(r.text("path"), "/"), Host: r.text("host")}
}

// execProbe reads a command. A string is run by the shell, and a list is run directly.
func (e *entry) execProbe(r *reader, v any) []string {
	if text, ok := v.(string); ok && strings.TrimSpace(text) != "" {
		return []string{"/bin/sh", "-c", text}
	}
	if list := r.texts("exec"); len(list) > 0 {
		return list
	}
	e.bad(r.at("exec"), "must be a command: a string or a list of strings")
	return []string{"/bin/false"}
}

func (e *entry) readGo(r *reader) *holdfast.GoSource {
	v, ok := r.get("go")
	if !ok {
		return nil
	}
	g := &holdfast.GoSource{}
	if text, ok := v.(string); ok {
		g.Package, g.Dir = text, e.localPath(r.at("go"), ".")
	} else {
		o := e.read(r.at("go"), v)
		g.Package = o.text("package")
		g.Dir = e.localPath(r.at("go"), cmp.Or(o.text("dir"), "."))
		g.Flags, g.Env = o.texts("flags"), o.texts("env")
		for i, v := range g.Env {
			if name, _, ok := strings.Cut(v, "="); !ok || validate.EnvProblem(name) != "" {
				e.bad(o.at("env", i), "%q is not NAME=value", v)
			}
		}
		o.done()
	}
	if g.Package == "" {
		e.bad(r.at("go"), "needs a package, such as ./cmd/api")
		return g
	}
	if strings.HasPrefix(g.Package, ".") && !isDir(absIn(g.Dir, g.Package)) {
		e.bad(r.at("go"), "no such package: %s is not a directory", displayName(absIn(g.Dir, g.Package)))
	}
	if strings.HasPrefix(g.Package, "-") {
		e.bad(r.at("go"), "%q is not a package: put flags under the flags key", g.Package)
	}
	return g
}

// readNode reads node: a folder, or a mapping with dir and suite.
func (e *entry) readNode(r *reader) *holdfast.NodeSource {
	if _, ok := r.get("node"); !ok {
		return nil
	}
	n := &holdfast.NodeSource{}
	dir, where := e.readDir(r, "node", "package.json", func(o *reader) { n.Suite = e.readSuite(o) })
	n.Dir = dir
	switch {
	case dir == "":
	case !isDir(dir):
		e.bad(where, "directory of the Node.js program does not exist: %s", displayName(dir))
	case !isFile(absIn(dir, "package.json")):
		e.bad(where, "there is no package.json in %s: create it with npm init", displayName(dir))
	case !isFile(absIn(dir, "package-lock.json")):
		e.bad(where, "there is no package-lock.json in %s: create it with npm install, and commit it", displayName(dir))
	}
	return n
}

// readDir reads a key whose value is a directory, or a mapping with dir and the further keys that
// keys reads. where is the location of the directory's value. dir is "" if it is missing, which has
// been reported.
func (e *entry) readDir(r *reader, key, with string, keys func(o *reader)) (dir string, where []any) {
	where = r.at(key)
	if _, short := r.m[key].(string); short {
		dir = r.text(key)
	} else {
		o := e.read(where, r.m[key])
		dir = o.text("dir")
		where = o.at("dir")
		keys(o)
		o.done()
		if _, given := o.m["dir"]; !given {
			e.bad(r.at(key), "needs a dir: the directory with %s", with)
		}
	}
	if dir == "" {
		return "", where
	}
	return e.localPath(where, dir), where
}

// readSuite reads a Debian suite name.
func (e *entry) readSuite(o *reader) string {
	suite := o.text("suite")
	if suite != "" && !debianSuite.MatchString(suite) {
		e.bad(o.at("suite"), "%q is not a suite such as bookworm or stable", suite)
	}
	return suite
}

var (
	debianPackage = regexp.MustCompile(`^[a-z0-9][a-z0-9+.-]+(:[a-z0-9]+)?(=[A-Za-z0-9.+:~-]+|/[a-z0-9-]+)?$`)
	debianSuite   = regexp.MustCompile(`^[a-z][a-z0-9-]*$`)
	userName      = regexp.MustCompile(`^[a-z_][a-z0-9_-]{0,31}$`)
	// debianVariants are mmdebstrap's.
	debianVariants = []string{"extract", "custom", "essential", "apt", "minbase", "buildd", "important", "standard"}
)

func (e *entry) readDebian(r *reader) *holdfast.DebianSource {
	o := r.section("debian")
	if o == nil {
		return nil
	}
	d := &holdfast.DebianSource{Packages: o.texts("packages"), Suite: e.readSuite(o), Variant: o.text("variant"), Run: o.texts("run")}
	if len(d.Packages) == 0 {
		e.bad(o.at("packages"), "needs at least one package")
	}
	for i, p := range d.Packages {
		if !debianPackage.MatchString(p) {
			e.bad(o.at("packages", i), "%q is not a valid Debian package name", p)
		}
	}
	if d.Variant != "" && !slices.Contains(debianVariants, d.Variant) {
		e.bad(o.at("variant"), "unknown variant %q%s", d.Variant, didYouMean(d.Variant, debianVariants))
	}
	d.Copy, d.Users = e.debianCopy(o), e.debianUsers(o)
	o.done()
	return d
}

// debianCopy reads a mapping from paths in the image to local paths.
func (e *entry) debianCopy(o *reader) map[string]string {
	r := o.section("copy")
	if r == nil {
		return nil
	}
	out := map[string]string{}
	for _, target := range sortedKeys(r.m) {
		source := r.text(target)
		if !path.IsAbs(target) || path.Clean(target) == "/" {
			e.bad(r.at(target), "the key must be an absolute path in the image, the value a local path")
			continue
		}
		if source == "" {
			continue
		}
		abs := e.localPath(r.at(target), source)
		if !isFile(abs) && !isDir(abs) {
			e.bad(r.at(target), "file to copy does not exist: %s", displayName(abs))
		}
		out[path.Clean(target)] = abs
	}
	return out
}

func (e *entry) debianUsers(o *reader) map[string]int {
	r := o.section("users")
	if r == nil {
		return nil
	}
	out := map[string]int{}
	for _, name := range sortedKeys(r.m) {
		uid, _ := r.number(name, 1, 65534)
		if !userName.MatchString(name) {
			e.bad(r.at(name), "%q is not a user name", name)
		}
		out[name] = uid
	}
	return out
}
