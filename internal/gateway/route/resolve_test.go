package route

import (
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func guardedTable() *Table {
	auth := &holdfast.Auth{}
	return build(app("a",
		holdfast.Route{Port: 1},
		holdfast.Route{PathPrefix: "/admin", Auth: auth, Port: 1},
		holdfast.Route{PathPrefix: "/admin/open", Port: 1},
		holdfast.Route{PathPrefix: "/metrics", Exact: true, Allow: []string{"10.0.0.0/8"}, Port: 1},
		holdfast.Route{PathPrefix: "/both/", Exact: true, Auth: auth, Port: 1},
		holdfast.Route{PathPrefix: "/both", Exact: true, Auth: auth, Port: 1},
		holdfast.Route{Regexp: "/users/[0-9]+/keys", Auth: auth, Port: 1},
		holdfast.Route{PathPrefix: "/café", Auth: auth, Port: 1},
		holdfast.Route{PathPrefix: "/g%2fp", Auth: auth, Port: 1},
		holdfast.Route{PathPrefix: "/upload", Methods: []string{"PUT"}, Auth: auth, Port: 1},
	), app("b", holdfast.Route{PathPrefix: "/api", Port: 1}, holdfast.Route{PathPrefix: "/@me", Port: 1}))
}

func TestResolve(t *testing.T) {
	table := guardedTable()
	for path, want := range map[string]string{ // the route's path, and the path that is forwarded
		"/admin/x":         "/admin /admin/x",
		"/admin/../x":      "/ /x",
		"/x/%2e%2E/admin":  "/admin /admin",
		"/%61dmin//x;v=1":  "/admin /admin//x;v=1",
		"/admin/open/X":    "/admin/open /admin/open/X",
		"/api/a%2fb":       "/api /api/a%2Fb",
		"/API":             "/ /API",
		"/caf%c3%a9":       "/caf%C3%A9 /caf%C3%A9",
		"/café":            "/caf%C3%A9 /caf%C3%A9",
		"/g%2Fp/x":         "/g%2Fp /g%2Fp/x",
		"//upload":         "/ //upload",
		"/both":            "/both /both",
		"/.well-known/..x": "/ /.well-known/..x",
		"/100%25":          "/ /100%25",
	} {
		req := &message.Request{Method: "GET", Path: path, Header: message.HTTP{}}
		if r, err := table.Resolve(req); err != nil || r.Path+" "+req.Path != want {
			t.Errorf("%s: route %v, path %s, %v; want %s", path, r, req.Path, err, want)
		}
	}
	for _, path := range []string{
		"//api", "/api%2fv2", "/%40me", "//admin/x", "/admin%2fx", "/a/..%2fadmin/x", `/admin\x`, "/admin%5cx", "/admin;a/x",
		"/admin%3ba/x", "/;a%2fb/admin", "/admin/open/..;/x", "/admin//open", "/%%36%31dmin", "/admin%00", "/ADMIN/x", "//Admin",
		"/metrics/", "/Users/1/keys/", "/CAF%C3%89", "/g/p", "//upload", "/x;a/%3Bb/%2F%5C" + strings.Repeat("x", 30<<10),
	} {
		req := &message.Request{Method: "PUT", Path: path, Header: message.HTTP{}}
		if e := table.Explain("", path, req).String(); !strings.Contains(e, "none: 400") {
			t.Errorf("%.40s is explained as %.200s", path, e)
		}
		if r, err := table.Resolve(req); err == nil {
			t.Errorf("%.40s goes to %v, want it refused", path, r)
		}
	}
}

func TestRewritingDoesNotBypassGuards(t *testing.T) {
	type R = holdfast.Route
	auth, basic := &holdfast.Auth{}, &holdfast.BasicAuth{}
	to := func(prefix string) *holdfast.PathRewrite { return &holdfast.PathRewrite{Prefix: prefix} }
	replace := func(from, to string) *holdfast.PathRewrite { return &holdfast.PathRewrite{Regexp: from, To: to} }
	admin, all, pub := R{PathPrefix: "/admin", Auth: auth}, R{Auth: auth}, R{PathPrefix: "/pub", Strip: true}
	for name, c := range map[string]struct {
		routes          []R
		served, refused string
	}{
		"strip":             {[]R{admin, pub}, "/pub /pub/x /pub/a//admin /admin/x", "/pub/admin /pub/admin/x /pub//admin /pub/Admin /pub/admin%2fx /pub/;a/admin"},
		"prefix":            {[]R{{PathPrefix: "/v1/admin", Auth: auth}, {PathPrefix: "/pub", Rewrite: to("/v1")}}, "/pub/admin2", "/pub/admin"},
		"regexp":            {[]R{admin, {Rewrite: replace("^/-(.*)", "/$1")}}, "/-x /x", "/-admin"},
		"exact guard":       {[]R{{PathPrefix: "/m", Exact: true, Allow: []string{"::1"}}, pub}, "/pub/m/x", "/pub/m /pub/m/"},
		"pattern guard":     {[]R{{Regexp: "/[0-9]+", Auth: auth}, pub}, "/pub/x", "/pub/1"},
		"open exception":    {[]R{all, {PathPrefix: "/health"}, pub}, "/pub/health", "/pub /pub/x /pub/pub/x"},
		"other rules":       {[]R{admin, {PathPrefix: "/pub", Strip: true, BasicAuth: basic}}, "/pub/x", "/pub/admin"},
		"same rules":        {[]R{admin, {PathPrefix: "/pub", Strip: true, Auth: auth}}, "/pub/admin", ""},
		"second login":      {[]R{all, {PathPrefix: "/pub", Strip: true, BasicAuth: basic}}, "/pub/x", ""},
		"other port":        {[]R{admin, {PathPrefix: "/pub", Strip: true, Port: 2}}, "/pub/admin", ""},
		"other host":        {[]R{{Host: "b.test", Auth: auth}, pub}, "/pub/x", ""},
		"any host":          {[]R{admin, {Host: "a.test", PathPrefix: "/pub", Strip: true}}, "/pub/x", "/pub/admin"},
		"other method":      {[]R{{Methods: []string{"PUT"}, Auth: auth}, pub}, "/pub/x", ""},
		"redirect":          {[]R{admin, {PathPrefix: "/pub", Strip: true, Redirect: &holdfast.Redirect{}}}, "/pub/admin", ""},
		"named target":      {[]R{all, {PathPrefix: "/a/b", Auth: auth}, {PathPrefix: "/pub", Rewrite: to("/a")}}, "/pub/x", "/pub/b"},
		"named by regexp":   {[]R{all, {PathPrefix: "/pub", Rewrite: replace("^/pub/-(.*)", "/a/b$1")}}, "/pub/-x /pub/x", ""},
		"not named":         {[]R{admin, {PathPrefix: "/pub", Rewrite: replace("^/pub/-(.*)", "/admin$1")}}, "/pub/-x", "/pub/-/x"},
		"within own path":   {[]R{all, {PathPrefix: "/pub", Rewrite: replace("/v1/", "/")}}, "/pub/v1/x", ""},
		"guard's target":    {[]R{{}, {PathPrefix: "/in/open"}, {PathPrefix: "/admin", Auth: auth, Rewrite: to("/in")}, pub}, "/x /admin/x /in/open", "/in /In/x //in /pub/in"},
		"guard that strips": {[]R{{PathPrefix: "/admin", Auth: auth, Strip: true}, {PathPrefix: "/health"}, pub}, "/health /admin/x", "/pub/x"},
	} {
		for i := range c.routes {
			c.routes[i].Port = max(c.routes[i].Port, 1)
		}
		table := build(app("a", c.routes...))
		for refuse, paths := range map[bool]string{false: c.served, true: c.refused} {
			for path := range strings.FieldsSeq(paths) {
				r, err := table.Resolve(&message.Request{Method: "GET", Host: "a.test", Path: path, Header: message.HTTP{}})
				if (err != nil) != refuse || !refuse && r == nil || refuse && !table.Match("a.test", path).NeedsRequest {
					t.Errorf("%s: %s goes to %v, %v; want refused: %t", name, path, r, err, refuse)
				}
			}
		}
	}
}

// FuzzResolve checks that a forwarded path resolves to itself, and that the loops' shortcut agrees with Resolve.
func FuzzResolve(f *testing.F) {
	for _, path := range []string{"api/x", "%2561dmin", "a/%2e./api//;", "both/", "\xff|"} {
		f.Add(path)
	}
	table := guardedTable()
	f.Fuzz(func(t *testing.T, path string) {
		path = "/" + path
		req := &message.Request{Path: path, Header: message.HTTP{}}
		r, err := table.Resolve(req)
		if quick := table.Match("", path); Plain(path) && !quick.NeedsRequest && (quick != r || req.Path != path) {
			t.Fatalf("%q: matched %v, resolved to %v as %q, %v", path, quick, r, req.Path, err)
		}
		if err != nil {
			return
		}
		forwarded := req.Path
		if again, err := table.Resolve(req); again != r || req.Path != forwarded {
			t.Fatalf("%q: %v as %q, then %v as %q, %v", path, r, forwarded, again, req.Path, err)
		}
	})
}
