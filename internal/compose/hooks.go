package compose

import (
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (e *entry) hooks() {
	for i, h := range e.c.PreStart {
		e.spec.Hooks.PreStart = append(e.spec.Hooks.PreStart, e.preStart(i, h))
	}
	e.spec.Hooks.PostStart = e.serviceHooks(e.c.PostStart)
	e.spec.Hooks.PreStop = e.serviceHooks(e.c.PreStop)
}

// preStart turns an init container into a Hook. compose-go has merged in the service's settings,
// which a Hook inherits anyway, so only the fields that a hook may set are copied.
func (e *entry) preStart(i int, h types.PreStartHook) holdfast.Hook {
	out := holdfast.Hook{
		User: h.User, Privileged: h.Privileged, WorkingDir: h.WorkingDir, Env: envList(h.Environment), PerReplica: h.PerReplica,
	}
	if h.Image != e.c.Image {
		out.Image = h.Image
	}
	if e.sets("pre_start", i, "entrypoint") {
		out.Command = append(out.Command, h.Entrypoint...)
	}
	if e.sets("pre_start", i, "command") {
		out.Command = append(out.Command, h.Command...)
	}
	return out
}

func (e *entry) serviceHooks(hooks []types.ServiceHook) []holdfast.Hook {
	var out []holdfast.Hook
	for _, h := range hooks {
		out = append(out, holdfast.Hook{
			Command: h.Command, User: h.User, Privileged: h.Privileged, WorkingDir: h.WorkingDir,
			Env: envList(h.Environment.Resolve(types.Mapping(e.env).Resolve)),
		})
	}
	return out
}
