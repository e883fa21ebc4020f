package compose

import (
	"regexp"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// uncloudPort matches an x-ports item that is a route: a host, the container port and the scheme.
var uncloudPort = regexp.MustCompile(`^(?:([^:/@]+):)?(\d+)/(https?)$`)

// uncloud reads Uncloud's x-ports if x-holdfast has no route, and rejects Uncloud's other
// extensions.
func (e *entry) uncloud() {
	for key, instead := range map[string]string{
		"x-caddy":    "x-holdfast.route (docs/reference/x-holdfast.md)",
		"x-machines": "deploy.placement.constraints",
	} {
		if _, ok := e.c.Extensions[key]; ok {
			e.cannot(at(key), "is an Uncloud extension that is not supported: use %s instead", instead)
		}
	}
	v, ok := e.c.Extensions["x-ports"]
	if _, own := e.extensionValue("route"); !ok || own || e.job {
		return
	}
	list, ok := v.([]any)
	if !ok {
		e.bad(at("x-ports"), "must be a list such as [app.example.com:8000/https]")
	}
	for i, item := range list {
		text, _ := item.(string)
		e.uncloudRoute(at("x-ports", i), strings.TrimSpace(text))
	}
}

func (e *entry) uncloudRoute(where []any, text string) {
	m := uncloudPort.FindStringSubmatch(text)
	switch {
	case m == nil:
		e.cannot(where, "%q is not supported: use host:port/https or host:port/http, and list other ports under ports", text)
		return
	case m[1] == "":
		e.cannot(where, "%q has no host, and the cluster has no default domain: write host:%s", text, text)
		return
	}
	port, err := strconv.ParseUint(m[2], 10, 16)
	if err != nil || port == 0 {
		e.bad(where, "%q is not a port", m[2])
		return
	}
	before := len(e.problems)
	r := holdfast.Route{Host: m[1], Port: uint16(port), Auth: e.auth}
	if m[3] == "https" {
		r.TLS = &holdfast.TLS{From: holdfast.CertAuto}
	}
	e.checkRoute(where, &r)
	if len(e.problems) == before {
		e.spec.Routes = append(e.spec.Routes, r)
		e.remark(where, "is read as x-holdfast.route %s", routeName(r))
	}
}
