package holdfast

import (
	"cmp"
	"net/netip"
	"strings"
	"time"
)

// Route sends HTTP requests to a port of the service and configures how the gateway processes them.
// A request must match each of Host, the path, Methods, Headers and Query that is set.
type Route struct {
	Host       string           `json:"host,omitempty"`   // "" matches any host; the * in "*.example.com" matches one label
	PathPrefix string           `json:"path,omitempty"`   // "" is "/"; matches whole segments
	Exact      bool             `json:"exact,omitempty"`  // PathPrefix must match the whole path
	Regexp     string           `json:"regexp,omitempty"` // RE2, matched against the whole path instead of PathPrefix
	Methods    []string         `json:"methods,omitempty"`
	Headers    []RouteCondition `json:"headers,omitempty"` // sorted by name
	Query      []RouteCondition `json:"query,omitempty"`   // sorted by name
	Port       uint16           `json:"port"`              // container port

	// Rewrites and redirects.
	Strip           bool         `json:"strip,omitempty"` // remove PathPrefix from the path
	Rewrite         *PathRewrite `json:"rewrite,omitempty"`
	Redirect        *Redirect    `json:"redirect,omitempty"` // sent by the gateway, without contacting a replica
	RequestHeaders  *HeaderEdits `json:"requestHeaders,omitempty"`
	ResponseHeaders *HeaderEdits `json:"responseHeaders,omitempty"`

	// Access control and limits.
	Allow        []string      `json:"allow,omitempty"` // client addresses and prefixes; empty allows all
	Deny         []string      `json:"deny,omitempty"`  // takes precedence over Allow
	RateLimit    *RateLimit    `json:"rateLimit,omitempty"`
	BasicAuth    *BasicAuth    `json:"basicAuth,omitempty"`
	Auth         *Auth         `json:"auth,omitempty"`
	CORS         *CORS         `json:"cors,omitempty"`
	MaxBodyBytes int64         `json:"maxBodyBytes,omitempty"`
	Timeout      Duration      `json:"timeout,omitempty"` // for a replica to start its response; 0 uses the gateway's default
	Retries      *RouteRetries `json:"retries,omitempty"`

	// Response handling.
	Compress    *Compress    `json:"compress,omitempty"`
	ErrorPages  []ErrorPage  `json:"errorPages,omitempty"` // sorted by status
	Maintenance *Maintenance `json:"maintenance,omitempty"`
	TLS         *TLS         `json:"tls,omitempty"` // for Host; nil serves plain HTTP only
	Mirror      *Mirror      `json:"mirror,omitempty"`
	AccessLog   *AccessLog   `json:"accessLog,omitempty"` // nil uses the gateway's setting
}

// Subscriber returns the address that identifies the client at addr. For IPv6 that is the /64
// prefix, because one client usually controls all of it.
func Subscriber(addr netip.Addr) netip.Addr {
	if addr = addr.Unmap().WithZone(""); addr.Is6() {
		return netip.PrefixFrom(addr, 64).Masked().Addr()
	}
	return addr
}

// RouteCondition matches a header or query parameter. Without Value or Regexp, it only has to be
// present.
type RouteCondition struct {
	Name   string `json:"name"`
	Value  string `json:"value,omitempty"`
	Regexp string `json:"regexp,omitempty"` // RE2, matched against the whole value
}

// PathRewrite changes the path that a replica sees. Prefix replaces the route's path. Otherwise, To
// replaces every match of Regexp (RE2), with $1 or ${name} expanded to the capture group.
type PathRewrite struct {
	Prefix string `json:"prefix,omitempty"`
	Regexp string `json:"regexp,omitempty"`
	To     string `json:"to,omitempty"`
}

// Redirect responds with an HTTP redirect. Empty fields keep the request's values; an empty Path
// keeps the path after any rewrite. The query is preserved.
type Redirect struct {
	Code   int    `json:"code"`             // 301, 302, 303, 307, 308
	Scheme string `json:"scheme,omitempty"` // http, https
	Host   string `json:"host,omitempty"`
	Port   uint16 `json:"port,omitempty"` // 0 is the scheme's default port, if Scheme or Host is set
	Path   string `json:"path,omitempty"`
}

// HeaderEdits remove, then set, then add header fields.
type HeaderEdits struct {
	Remove []string          `json:"remove,omitempty"`
	Set    map[string]string `json:"set,omitempty"`
	Add    map[string]string `json:"add,omitempty"`
}

// RateLimit is a token bucket that holds Burst tokens and gains Requests tokens every Per. Gateways
// exchange their usage, so the limit holds cluster-wide over time.
type RateLimit struct {
	Requests int      `json:"requests"`
	Per      Duration `json:"per"`
	Burst    int      `json:"burst"`
	// By selects the bucket: "client" (per address, or per /64 for IPv6), "route" (one for all
	// clients) or "header" (per value of Header, or per address if the header is absent).
	By     string `json:"by"`
	Header string `json:"header,omitempty"`
}

// MaxRateFill is how long an empty bucket of a RateLimit may take to fill.
const MaxRateFill = 365 * 24 * time.Hour

// Step returns the time needed to refill one token. It reports false if the rate is not positive,
// or if the whole bucket takes longer than MaxRateFill to fill.
func (l *RateLimit) Step() (time.Duration, bool) {
	if l.Requests <= 0 || l.Per <= 0 {
		return 0, false
	}
	step := max(time.Duration(l.Per)/time.Duration(l.Requests), 1)
	return step, step <= MaxRateFill/time.Duration(max(l.Burst, 1))
}

// BasicAuth requires a user name and password (RFC 7617). Users has one "name:hash" line per user.
// The hash is bcrypt, or, for a long random password, "{SHA256}" followed by its hex digest.
type BasicAuth struct {
	Realm string  `json:"realm"`
	Users FileRef `json:"users"`
}

// GatewayFile is the name prefix of the Files that gateways may read: the pages, credentials,
// certificates and keys of routes. It cannot clash with Compose secrets and configs, whose names
// have no colon.
const GatewayFile = "gateway:"

// CORS configures preflight responses and cross-origin access (the Fetch standard, §3.2).
type CORS struct {
	Origins     []string `json:"origins"`           // "https://a.example", "https://*.example", "*"
	Methods     []string `json:"methods,omitempty"` // empty allows the common methods
	Headers     []string `json:"headers,omitempty"` // request headers; "*" allows any
	Expose      []string `json:"expose,omitempty"`  // response headers
	Credentials bool     `json:"credentials,omitempty"`
	MaxAge      Duration `json:"maxAge,omitempty"`
}

// RouteRetries limits the retries of a route's requests.
type RouteRetries struct {
	Attempts int `json:"attempts,omitempty"` // 1 disables retries; 0 is the default
	Percent  int `json:"percent,omitempty"`  // retry budget, as a share of the route's requests; 0 is the default
}

// Compress makes the gateway compress responses that are not already compressed.
type Compress struct {
	Encodings []string `json:"encodings"` // any of zstd, br, gzip; order breaks ties in the client's preference
	MinBytes  int64    `json:"minBytes"`
	Types     []string `json:"types"` // media types; "text/*" matches all text
}

// ErrorPage replaces the body of responses that match Status.
type ErrorPage struct {
	Status string  `json:"status"` // "404", "5xx"
	Page   FileRef `json:"page"`
}

// Maintenance responds with 503 and Page to all clients except those in Allow.
type Maintenance struct {
	Page       *FileRef `json:"page,omitempty"`
	Allow      []string `json:"allow,omitempty"` // addresses and prefixes
	RetryAfter Duration `json:"retryAfter,omitempty"`
}

// RouteTarget is another service of the same app that a route refers to.
type RouteTarget struct {
	Service string
	Port    uint16 // container port
}

// Mirror copies Percent percent of requests to another service of the app. Its responses are
// discarded.
type Mirror struct {
	Service string `json:"service"`
	Port    uint16 `json:"port"` // container port
	Percent int    `json:"percent"`
}

// AccessLog selects the requests of a route to log. Unless Off is set, all failed requests are
// logged, plus the fraction Sample, in (0, 1], of the rest.
type AccessLog struct {
	Off    bool    `json:"off,omitempty"`
	Sample float64 `json:"sample,omitempty"`
}

// Others returns the other services that the route refers to.
func (r *Route) Others() []RouteTarget {
	var out []RouteTarget
	if r.Auth != nil && r.Auth.Forward != nil && r.Auth.Forward.Service != "" {
		out = append(out, RouteTarget{r.Auth.Forward.Service, r.Auth.Forward.Port})
	}
	if r.Auth != nil && r.Auth.JWT != nil && r.Auth.JWT.Service != "" {
		out = append(out, RouteTarget{r.Auth.JWT.Service, r.Auth.JWT.Port})
	}
	if r.Mirror != nil {
		out = append(out, RouteTarget{r.Mirror.Service, r.Mirror.Port})
	}
	return out
}

// RouteFiles returns the Files that gateways need for the service's routes.
func (s *Spec) RouteFiles() []FileRef {
	var out []FileRef
	for i := range s.Routes {
		r := &s.Routes[i]
		if r.TLS != nil && r.TLS.From == CertFiles {
			out = append(out, r.TLS.Cert, r.TLS.Key)
		}
		if r.BasicAuth != nil {
			out = append(out, r.BasicAuth.Users)
		}
		out = append(out, r.Auth.files()...)
		for _, p := range r.ErrorPages {
			out = append(out, p.Page)
		}
		if r.Maintenance != nil && r.Maintenance.Page != nil {
			out = append(out, *r.Maintenance.Page)
		}
	}
	return out
}

// Name returns the route's identity, as printed by `holdfast route ls`. Routes with the same name
// match the same requests.
func (r *Route) Name() string {
	var b strings.Builder
	b.WriteString(cmp.Or(strings.ToLower(r.Host), "*"))
	switch {
	case r.Regexp != "":
		b.WriteString(" ~" + r.Regexp)
	case r.Exact:
		b.WriteString(" =" + r.PathPrefix)
	default:
		b.WriteString("/" + strings.Trim(r.PathPrefix, "/"))
	}
	if len(r.Methods) > 0 {
		b.WriteString(" " + strings.Join(r.Methods, ","))
	}
	for _, c := range r.Headers {
		b.WriteString(" header " + c.String())
	}
	for _, c := range r.Query {
		b.WriteString(" query " + c.String())
	}
	return b.String()
}

func (c RouteCondition) String() string {
	switch {
	case c.Regexp != "":
		return c.Name + "~" + c.Regexp
	case c.Value != "":
		return c.Name + "=" + c.Value
	}
	return c.Name
}
