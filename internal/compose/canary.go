package compose

import (
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// readCanary reads x-holdfast.canary, which is a percentage or a mapping.
func (e *entry) readCanary(r *reader) *holdfast.Canary {
	v, ok := r.get("canary")
	if !ok {
		return nil
	}
	c := &holdfast.Canary{}
	if _, isMap := v.(map[string]any); !isMap {
		c.Percent, _ = r.number("canary", 1, 99)
		return c
	}
	o := e.read(r.at("canary"), v)
	c.Percent, _ = o.number("percent", 1, 99)
	c.Header, c.Cookie = o.text("header"), o.text("cookie")
	o.done()
	return c
}
