package compose

import (
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// accessLog reads the route's access_log. Without it, the gateway's setting applies.
func (r *reader) accessLog(out *holdfast.Route) {
	v, ok := r.get("access_log")
	if !ok {
		return
	}
	m, isMap := v.(map[string]any)
	if !isMap {
		out.AccessLog = &holdfast.AccessLog{Off: true}
		if r.flag("access_log") {
			out.AccessLog = &holdfast.AccessLog{Sample: 1}
		}
		return
	}
	o := r.e.read(r.at("access_log"), m)
	out.AccessLog = &holdfast.AccessLog{Sample: o.share("sample")}
	o.done()
}
