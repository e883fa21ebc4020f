package compose

import (
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// mirror reads the route's mirror target and percentage.
func (r *reader) mirror(out *holdfast.Route) {
	o := r.section("mirror")
	if o == nil {
		return
	}
	m := &holdfast.Mirror{Percent: o.numberOr("percent", 1, 100, defaultMirrorPercent)}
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
