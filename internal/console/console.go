// Package console serves the web console. It runs in the CLI's process, and forwards a fixed set of API operations with the CLI's
// credentials, so the agent applies its usual roles and audit. The front end is in web/. See docs/design/decisions/console.md.
//
// It may import package holdfast and api.
package console

import (
	"embed"
	"encoding/json"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"path"
	"strings"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

//go:embed web
var assets embed.FS

// operations are the API routes that a browser may use, besides its streams. None of them returns a spec, a credential or stored data.
var operations = []string{
	"GET /v1/info", "GET /v1/sessions", "GET /v1/volumes", "GET /v1/events", "GET /v1/audit", "GET /v1/apps/{app}/safety",
	"GET " + service + "/samples", "GET " + service + "/diffs", "GET /v1/nodes/{node}/impact",
	"POST " + service + "/scale", "POST " + service + "/restart", "POST " + service + "/rollback", "POST " + service + "/promote",
	"POST " + service + "/database/switchover", "POST " + service + "/database/promote", "POST /v1/replicas/{replica}/signal",
	"POST /v1/nodes/{node}/drain", "POST /v1/nodes/{node}/move-volumes", "POST /v1/nodes/{node}/undrain", "POST /v1/nodes/{node}/kill",
}

const service = "/v1/apps/{app}/services/{service}"

// Content security policies. xterm.js needs inline styles, so it runs in a frame that can open no connection.
const (
	basePolicy     = "default-src 'none'; script-src 'self'; base-uri 'none'; form-action 'none'; require-trusted-types-for 'script'; trusted-types 'none'; "
	pagePolicy     = basePolicy + "style-src 'self'; img-src 'self'; connect-src 'self'; frame-src 'self'; frame-ancestors 'none'"
	terminalPolicy = basePolicy + "style-src 'self' 'unsafe-inline'; frame-ancestors 'self'"
)

// contentTypes overrides the system's table, which on Windows may call JavaScript plain text.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".css": "text/css; charset=utf-8", ".svg": "image/svg+xml",
}

// Config configures a Console.
type Config struct {
	Client  *api.Client
	Name    string // of the context, for the page's title
	Command string // how the user's shell reaches the same cluster, such as "holdfast --context prod"
	// Host reports whether browsers may address the console by this name. The default allows only loopback names, which defeats DNS
	// rebinding.
	Host func(name string) bool
	// SkipNode makes Client's next connection prefer another node. It is nil if there is no other.
	SkipNode func()
}

// Console is the console's HTTP handler. Its sessions end with the process.
type Console struct {
	cfg    Config
	mux    *http.ServeMux
	logins logins
}

// New returns a console to which nobody is logged in.
func New(cfg Config) *Console {
	if cfg.Host == nil {
		cfg.Host = IsLoopback
	}
	c := &Console{cfg: cfg, mux: http.NewServeMux()}
	proxy := &httputil.ReverseProxy{
		Transport: cfg.Client, ErrorLog: log.New(io.Discard, "", 0), // the page reports broken streams
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) { refuse(w, api.NewErrorResponse(err)) },
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: "agent"})
			r.Out.Header = http.Header{"Content-Type": {"application/json"}}
		},
	}
	for _, pattern := range operations {
		c.mux.Handle(pattern, c.authenticated(proxy.ServeHTTP))
	}
	c.mux.HandleFunc("POST /session", c.login)
	c.mux.Handle("DELETE /session", c.authenticated(c.logout))
	c.mux.HandleFunc("GET /stream", c.stream)
	c.mux.HandleFunc("GET /terminal", c.terminal)
	c.mux.HandleFunc("GET /", serveAsset)
	return c
}

// IsLoopback reports whether a host name or IP address always means this machine.
func IsLoopback(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }

func (c *Console) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", pagePolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "same-origin")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
	self := url.URL{Scheme: "http", Host: r.Host}
	if r.TLS != nil {
		self.Scheme = "https"
	}
	switch origin := r.Header.Get("Origin"); {
	case !c.cfg.Host(self.Hostname()):
		refuse(w, api.NewErrorResponse(holdfast.Errorf(holdfast.ErrForbidden, "the console is not served under this host name: use the link that holdfast console printed")))
	case origin != "" && origin != self.String():
		refuse(w, api.NewErrorResponse(holdfast.Errorf(holdfast.ErrForbidden, "the console refuses requests from other origins")))
	default:
		http.MaxBytesHandler(c.mux, 4096).ServeHTTP(w, r)
	}
}

func serveAsset(w http.ResponseWriter, r *http.Request) {
	name := strings.TrimPrefix(r.URL.Path, "/")
	switch name {
	case "":
		name = "index.html"
	case "terminal/frame.html":
		w.Header().Set("Content-Security-Policy", terminalPolicy)
	}
	content, err := assets.ReadFile("web/" + name)
	if err != nil {
		http.NotFound(w, r)
		return
	}
	if kind := contentTypes[path.Ext(name)]; kind != "" {
		w.Header().Set("Content-Type", kind)
	}
	_, _ = w.Write(content)
}

// refuse responds with an error in the API's format.
func refuse(w http.ResponseWriter, problem *api.ErrorResponse) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(problem.Status)
	_ = json.NewEncoder(w).Encode(problem)
}
