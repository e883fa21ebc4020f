package compose

import (
	"strconv"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (e *entry) process() {
	c := &e.c
	p := &e.spec.Process
	p.Entrypoint, p.Command = c.Entrypoint, c.Command
	for _, name := range sortedKeys(c.Environment) {
		if why := validate.EnvProblem(name); why != "" {
			e.bad(at("environment", name), "%s", why)
		}
	}
	p.Env = envList(c.Environment)
	p.WorkingDir, p.User, p.GroupAdd = c.WorkingDir, c.User, c.GroupAdd
	p.TTY, p.Stdin = c.Tty, c.StdinOpen
	if c.Umask != nil {
		p.Umask = "0" + strconv.FormatUint(uint64(*c.Umask), 8)
	}
	if c.Init != nil {
		p.Init = *c.Init
	}
	p.OOMScoreAdj = int(c.OomScoreAdj)
	p.StopSignal = c.StopSignal
	e.stopGrace()
	e.spec.Hostname, e.spec.Domainname = c.Hostname, c.DomainName
}

func (e *entry) stopGrace() {
	p, set := &e.spec.Process, e.c.StopGracePeriod != nil
	if set {
		p.StopGrace = holdfast.Duration(*e.c.StopGracePeriod)
	}
	fill(e, "process.stopGrace", &p.StopGrace, defaultStopGrace, set)
}
