package compose

import (
	"fmt"
	"strings"
	"testing"
)

// A route has all the restrictions that its labels ask for, or the service has no route and a note says why.
func TestTraefikNeverDropsARestriction(t *testing.T) {
	const (
		use   = "routers.r.middlewares=m@swarm"
		allow = "middlewares.m.ipAllowList.sourceRange=10.0.0.0/8, 192.0.2.1"
		users = "middlewares.m.basicauth.users=ann:$$2y$$05$$abcdefghijklmnopqrstuuabcdefghijklmnopqrstuvwxyz01234"
		admin = "routers.x.rule=Host(`a.test`) && PathPrefix(`/admin`)"
	)
	t.Chdir(t.TempDir())
	for name, c := range map[string]struct {
		labels, other []string
		command, want string
	}{
		"open":                  {want: "a.test/ [] false;"},
		"allow list":            {labels: []string{use, allow}, want: "a.test/ [10.0.0.0/8 192.0.2.1] false;"},
		"defined by another":    {labels: []string{use}, other: []string{users}, want: "a.test/ [] true;"},
		"chain":                 {labels: []string{"routers.r.middlewares=c", "middlewares.c.chain.middlewares=m", users}, want: "a.test/ [] true;"},
		"HTTP twin":             {labels: []string{use, users, "routers.r.tls=true", "routers.h.rule=Host(`a.test`)", "routers.h.entrypoints=http"}, want: "a.test/ [] true;"},
		"other host":            {labels: []string{use, users, "routers.x.rule=(Host(`b`) || Host(`c`)) && Method(`GET`)"}, want: "a.test/ [] true;b/ GET [] false;c/ GET [] false;"},
		"undefined":             {labels: []string{use}},
		"of a file":             {labels: []string{"routers.r.middlewares=m@file", allow}},
		"other case":            {labels: []string{"routers.r.middlewares=M", "middlewares.m.compress=true"}},
		"two definitions":       {labels: []string{use, "middlewares.m.compress=true"}, other: []string{allow}},
		"set twice":             {labels: []string{use, allow, "routers.r.Middlewares="}},
		"MD5":                   {labels: []string{use, "middlewares.m.basicauth.users=ann:$$apr1$$enigma"}},
		"only a realm":          {labels: []string{use, "middlewares.m.basicauth.realm=x"}},
		"empty list":            {labels: []string{use, "middlewares.m.ipallowlist.sourcerange="}},
		"bad list":              {labels: []string{use, "middlewares.m.ipallowlist.sourcerange=office"}},
		"two lists":             {labels: []string{use + ",n", allow, "middlewares.n.ipallowlist.sourcerange=0.0.0.0/0"}},
		"unknown option":        {labels: []string{use, allow, "middlewares.m.ipallowlist.ipstrategy.depth=2"}},
		"forward auth":          {labels: []string{use, "middlewares.m.forwardauth.address=http://sso"}},
		"cycle":                 {labels: []string{use, "middlewares.m.chain.middlewares=m"}},
		"misspelled":            {labels: []string{"routers.r.middleware=m", allow}},
		"protected path":        {labels: []string{admin, "routers.x.middlewares=m", allow}},
		"unreadable rule":       {labels: []string{"routers.x.rule=PathRegexp(`admin`)", "routers.x.middlewares=m", allow}},
		"hidden path":           {labels: []string{admin, "routers.x.service=noop@internal"}},
		"router of another":     {other: []string{admin, "routers.x.middlewares=m", "routers.x.service=s", allow}},
		"protected entry point": {command: "--entryPoints.web.http.middlewares=sso@file"},
	} {
		service := func(labels ...string) map[string]any {
			list := []string{"traefik.enable=true"}
			for _, l := range labels {
				list = append(list, "traefik.http."+l)
			}
			return map[string]any{"image": "x", "command": "run " + c.command, "deploy": map[string]any{"labels": list}}
		}
		p, err := loadTree(t, map[string]any{"name": "app", "services": map[string]any{
			"a": service(append(c.labels, "routers.r.rule=Host(`a.test`)", "services.s.loadbalancer.server.port=80")...), "b": service(c.other...),
		}})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		got, notes := "", fmt.Sprint(p.Notes)
		for _, r := range p.Deployment.Services[0].Routes {
			got += fmt.Sprintf("%s %v %v;", r.Name(), r.Allow, r.BasicAuth != nil)
		}
		if got != c.want || (got == "") != strings.Contains(notes, "no route is created") || strings.Contains(notes, "enigma") {
			t.Errorf("%s: routes %q, want %q; notes: %s", name, got, c.want, notes)
		}
	}
}

func FuzzTraefikRule(f *testing.F) {
	f.Add("(Host(`a`, `b`) || Path(`/`)) && !Method(`GET`)")
	f.Add(strings.Repeat("(Header(`a`, `b`) || Query(`a`, `b`)) && ", 40) + "Host(`a`)")
	f.Fuzz(func(t *testing.T, rule string) {
		if n := len(traefikRule(rule)); n > maxRuleRoutes {
			t.Errorf("%d routes", n)
		}
	})
}
