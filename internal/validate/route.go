package validate

import (
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Route checks a route, except for its port, which may be inferred later, and its Auth, which several routes may share.
func Route(at At, r *holdfast.Route) {
	address(at, r)
	match(at, r)
	rewrite(at.Key("rewrite"), r)
	redirect(at.Key("redirect"), r.Redirect)
	edits(at.Key("request_headers"), r.RequestHeaders, true)
	edits(at.Key("response_headers"), r.ResponseHeaders, false)
	prefixes(at.Key("allow"), r.Allow)
	prefixes(at.Key("deny"), r.Deny)
	rateLimit(at.Key("rate_limit"), r.RateLimit)
	cors(at.Key("cors"), r.CORS)
	compress(at.Key("compress"), r.Compress)
	responses(at, r)
	notNegative(at.Key("max_body"), r.MaxBodyBytes)
	at.Key("timeout").Duration(r.Timeout)
	if r.Retries != nil {
		between(at.Key("retries", "attempts"), r.Retries.Attempts, 0, MaxAttempts)
		between(at.Key("retries", "percent"), r.Retries.Percent, 0, 100)
	}
	if b := r.BasicAuth; b != nil {
		if strings.ContainsFunc(b.Realm, func(c rune) bool { return c < ' ' || c > '~' || c == '"' || c == '\\' }) {
			at.Key("basic_auth", "realm").bad("must be plain text without quotes")
		}
		if r.Auth != nil {
			at.Key("auth").bad("cannot be used together with basic_auth: use only one")
		}
	}
}

func address(at At, r *holdfast.Route) {
	host := strings.TrimPrefix(r.Host, "*.")
	switch {
	case strings.Contains(r.Host, ":"):
		at.bad("%q: a route cannot include a scheme or a port; write only the host name", r.Host)
	case r.Host != "" && (host == "" || !Hostname(host)):
		at.bad("%q is not a host name; * may stand for the first label only", r.Host)
	}
	if r.PathPrefix != "" && !strings.HasPrefix(r.PathPrefix, "/") || strings.ContainsAny(r.PathPrefix, "?#* \r\n") {
		at.bad("path %q must start with / and is a prefix of whole segments: no wildcards, no query", r.PathPrefix)
	}
	if r.TLS == nil {
		return
	}
	at = at.Key("tls")
	at.oneOf("source", string(r.TLS.From), string(holdfast.CertAuto), string(holdfast.CertLocal), string(holdfast.CertFiles))
	at.Key("hsts").Duration(r.TLS.HSTS)
	if r.TLS.From == holdfast.CertAuto && (r.Host == "" || strings.HasPrefix(r.Host, "*")) {
		at.bad("auto needs a host without *: the certificate authority validates a host by connecting to it")
	}
}

func match(at At, r *holdfast.Route) {
	pattern(at.Key("regexp"), r.Regexp)
	if r.Regexp != "" && (r.PathPrefix != "" || r.Exact || r.Strip) {
		at.Key("regexp").bad("cannot be used together with path, exact or strip")
	}
	if r.Exact && r.PathPrefix == "" {
		at.Key("exact").bad("needs a path")
	}
	methods(at.Key("methods"), r.Methods)
	for key, list := range map[string][]holdfast.RouteCondition{"headers": r.Headers, "query": r.Query} {
		for _, c := range list {
			if c.Name == "" || key == "headers" && (!isToken(c.Name) || strings.EqualFold(c.Name, "host")) {
				at.Key(key, c.Name).bad("%q is not a valid name to match on", c.Name)
			}
			pattern(at.Key(key, c.Name, "regexp"), c.Regexp)
		}
	}
}

var httpMethod = regexp.MustCompile(`^[A-Z][A-Z-]{0,31}$`)

func methods(at At, list []string) {
	for i, m := range list {
		if !httpMethod.MatchString(m) || m == "CONNECT" || slices.Index(list, m) < i {
			at.Key(i).Item(m).bad("%q is not a method such as GET, or is listed twice", m)
		}
	}
}

// maxPattern bounds the length of a regular expression.
const maxPattern = 1024

func pattern(at At, text string) {
	if len(text) > maxPattern {
		at.bad("has %d bytes: the limit for a regular expression is %d", len(text), maxPattern)
	} else if _, err := regexp.Compile(text); err != nil {
		at.bad("is not a regular expression (RE2): %v", err)
	}
}

func rewrite(at At, r *holdfast.Route) {
	rw := r.Rewrite
	if rw == nil {
		return
	}
	pattern(at.Key("regexp"), rw.Regexp)
	if (rw.Prefix == "") == (rw.Regexp == "") || (rw.To == "") != (rw.Regexp == "") {
		at.bad("needs prefix, or regexp and to")
	}
	if rw.Prefix != "" && (r.Strip || r.Regexp != "") {
		at.Key("prefix").bad("replaces the route's path: it cannot be used with strip or regexp")
	}
	if !validPath(rw.Prefix) || !validPath(rw.To) {
		at.bad("the path must start with / and have no query")
	}
}

func redirect(at At, d *holdfast.Redirect) {
	if d == nil {
		return
	}
	if !slices.Contains([]int{301, 302, 303, 307, 308}, d.Code) {
		at.Key("code").bad("must be 301, 302, 303, 307 or 308")
	}
	if d.Scheme != "" && d.Scheme != "http" && d.Scheme != "https" {
		at.Key("scheme").bad("must be http or https")
	}
	if d.Host != "" && !Hostname(d.Host) {
		at.Key("host").bad("%q is not a host name", d.Host)
	}
	if !validPath(d.Path) {
		at.Key("path").bad("the path must start with / and have no query")
	}
}

func edits(at At, ed *holdfast.HeaderEdits, request bool) {
	if ed == nil {
		return
	}
	for i, name := range ed.Remove {
		headerName(at.Key("remove", i), name, false)
	}
	for _, name := range sortedKeys(ed.Set) {
		headerName(at.Key("set", name), name, request)
	}
	for _, name := range sortedKeys(ed.Add) {
		headerName(at.Key("add", name), name, false)
	}
	for key, fields := range map[string]map[string]string{"set": ed.Set, "add": ed.Add} {
		for name, value := range fields {
			if strings.ContainsFunc(value, func(c rune) bool { return c < ' ' && c != '\t' || c == 0x7f }) {
				at.Key(key, name).bad("has a control character")
			}
		}
	}
}

// framing lists the connection and body framing headers, which the gateway controls.
var framing = []string{
	"Connection", "Content-Length", "Transfer-Encoding", "Upgrade", "Keep-Alive", "Proxy-Connection", "Te", "Trailer",
	"Content-Encoding",
}

// headerName rejects a header that cannot be edited. host allows Host, which may be set in
// requests.
func headerName(at At, name string, host bool) {
	switch canonical := http.CanonicalHeaderKey(name); {
	case !isToken(name):
		at.bad("%q is not a valid header name", name)
	case slices.Contains(framing, canonical) || canonical == "Host" && !host:
		at.bad("%s is managed by the gateway and cannot be changed", canonical)
	}
}

func prefixes(at At, list []string) {
	for i, text := range list {
		_, err := netip.ParsePrefix(text)
		if !strings.Contains(text, "/") {
			_, err = netip.ParseAddr(text)
		}
		if err != nil || strings.Contains(text, "%") {
			at.Key(i).bad("%q is not an address or a prefix such as 10.0.0.0/8", text)
		}
	}
}

func rateLimit(at At, l *holdfast.RateLimit) {
	if l == nil {
		return
	}
	if l.Requests == 0 {
		at.bad("needs requests")
	}
	between(at.Key("requests"), l.Requests, 0, MaxCount)
	between(at.Key("burst"), l.Burst, 0, MaxCount)
	if !slices.Contains([]string{"client", "route", "header"}, l.By) {
		at.Key("by").bad("must be client, route or header")
	}
	if (l.By == "header") != (l.Header != "") || l.Header != "" && !isToken(l.Header) {
		at.bad("by: header needs header: <name>, and header is only allowed with by: header")
	}
	if _, ok := l.Step(); !ok && l.Requests > 0 {
		at.bad("a bucket of %d requests would take more than a year to fill: give it a shorter per, more requests or a smaller burst", l.Burst)
	}
}

var originText = regexp.MustCompile(`^[a-z][a-z0-9+.-]*://(\*\.)?[A-Za-z0-9_.-]+(:[0-9]{1,5})?$`)

func cors(at At, c *holdfast.CORS) {
	if c == nil {
		return
	}
	methods(at.Key("methods"), c.Methods)
	at.Key("max_age").Duration(c.MaxAge)
	if len(c.Origins) == 0 {
		at.bad("needs origins")
	}
	for i, origin := range c.Origins {
		if origin != "*" && !originText.MatchString(origin) {
			at.Key("origins", i).bad(`%q is not an origin such as https://example.com, https://*.example.com or "*"`, origin)
		}
	}
	if c.Credentials && slices.Contains(c.Origins, "*") {
		at.Key("credentials").bad(`would let any site send requests as the user: list the origins, not "*"`)
	}
	for key, list := range map[string][]string{"headers": c.Headers, "expose": c.Expose} {
		for i, name := range list {
			if !isToken(name) {
				at.Key(key, i).bad("%q is not a valid header name", name)
			}
		}
	}
}

var mediaType = regexp.MustCompile(`^[a-z]+/(\*|[a-z0-9.+-]+)$`)

func compress(at At, c *holdfast.Compress) {
	if c == nil {
		return
	}
	notNegative(at.Key("min"), c.MinBytes)
	for i, name := range c.Encodings {
		if !slices.Contains([]string{"zstd", "br", "gzip"}, name) || slices.Index(c.Encodings, name) < i {
			at.Key("encodings", i).bad("%q is not zstd, br or gzip, or is listed twice", name)
		}
	}
	for i, kind := range c.Types {
		if !mediaType.MatchString(kind) {
			at.Key("types", i).bad("%q is not a media type such as text/html or text/*", kind)
		}
	}
	if len(c.Encodings) == 0 || len(c.Types) == 0 {
		at.bad("an empty list compresses nothing: remove compress")
	}
}

var errorStatus = regexp.MustCompile(`^([45]xx|[45][0-9]{2})$`)

func responses(at At, r *holdfast.Route) {
	for _, page := range r.ErrorPages {
		if !errorStatus.MatchString(page.Status) {
			at.Key("error_pages", page.Status).bad("the key must be a status such as 404, or 4xx or 5xx")
		}
	}
	if m := r.Maintenance; m != nil {
		prefixes(at.Key("maintenance", "allow"), m.Allow)
		at.Key("maintenance", "retry_after").Duration(m.RetryAfter)
	}
	if r.Mirror != nil {
		between(at.Key("mirror", "percent"), r.Mirror.Percent, 1, 100)
	}
	if l := r.AccessLog; l != nil {
		notNegative(at.Key("access_log", "sample"), l.Sample)
		if l.Sample > 1 {
			at.Key("access_log", "sample").bad("must be at most 1")
		}
	}
}

// Mirror checks the target of a mirror, which may be nil, of a route of service.
func Mirror(at At, m *holdfast.Mirror, service string) {
	switch {
	case m == nil:
	case m.Service == "":
		at.bad("needs service: the name of another service of this file")
	case m.Service == service:
		at.Key("service").bad("is the service itself: name another one")
	}
}
