package holdfast

import (
	"cmp"
	"strings"
)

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
