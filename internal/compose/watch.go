package compose

import (
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// watches reads develop.watch. Whether the service supports an action is checked only when
// watching, since it does not affect `up`.
func (e *entry) watches() []holdfast.WatchRule {
	if e.c.Develop == nil {
		return nil
	}
	var out []holdfast.WatchRule
	for i, t := range e.c.Develop.Watch {
		rule := holdfast.WatchRule{
			Path: t.Path, Action: string(t.Action), Target: t.Target, Include: t.Include, Ignore: t.Ignore, InitialSync: t.InitialSync,
		}
		if h := t.Exec; len(h.Command) > 0 {
			rule.Exec = &e.serviceHooks([]types.ServiceHook{h})[0]
		}
		where := at("develop", "watch", i)
		switch {
		case (t.Action == "sync" || t.Action == "sync+restart" || t.Action == "sync+exec") && t.Target == "":
			e.bad(where, "needs a target: where %s is in the container", displayName(t.Path))
		case t.Action == "sync+exec" && rule.Exec == nil:
			e.bad(append(where, "exec"), "needs a command")
		}
		out = append(out, rule)
	}
	return out
}
