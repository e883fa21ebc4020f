package compose

import (
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// mirror reads the route's mirror target and percentage.
func (r *routeReader) mirror(out *holdfast.Route) {
	v, ok := r.get("mirror")
	if !ok {
		return
	}
	o := r.e.read(r.at("mirror"), v)
	m := &holdfast.Mirror{Percent: defaultMirrorPercent}
	if percent, given := o.number("percent", 1, 100); given {
		m.Percent = percent
	}
	m.Service, m.Port = o.target()
	validate.Mirror(r.e.rules(o.where...), m, r.e.name)
	o.done()
	out.Mirror = m
}

// isStatic reports whether another service is a static site.
func (e *entry) isStatic(service string) bool {
	x, _ := e.project.Services[service].Extensions["x-holdfast"].(map[string]any)
	_, ok := x["static"]
	return ok
}
