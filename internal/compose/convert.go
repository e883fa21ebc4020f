package compose

import (
	"slices"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// convert turns the merged project into what Load returns.
func (l *loading) convert() *Project {
	out := &Project{
		Name: l.project.Name, Dir: l.dir,
		Deployment: holdfast.Deployment{Name: l.project.Name, Others: slices.Concat(sortedKeys(l.project.DisabledServices), sortedKeys(l.project.DisabledJobs))},
		Sources:    map[string]holdfast.ImageSource{},
		Watch:      map[string][]holdfast.WatchRule{},
		loaded:     l,
		defaulted:  map[string][]string{},
	}
	for _, f := range l.details.ConfigFiles {
		out.Files = append(out.Files, f.Filename)
	}
	l.replication = l.defaultReplication()
	all, rules := l.entries(), l.rulesAt(nil)
	l.checkReferences(all)
	l.contents = map[string]holdfast.File{}
	for _, e := range all {
		e.convert()
		validate.Service(e.rules(), &e.spec)
		out.Deployment.Services = append(out.Deployment.Services, e.spec)
		out.defaulted[e.name] = e.defaulted
		if e.source != nil {
			out.Sources[e.name] = *e.source
		}
		if rules := e.watches(); len(rules) > 0 {
			out.Watch[e.name] = rules
		}
	}
	l.checkConverted(all)
	validate.CrossService(rules, out.Deployment.Services, false)
	out.Deployment.Networks = l.networks(all)
	out.Deployment.Volumes = l.volumes(all)
	for _, key := range sortedKeys(out.Deployment.Volumes) {
		validate.Copies(rules.Key("volumes", key), key, out.Deployment.Volumes, out.Deployment.Services)
	}
	validate.ReplicatedVolumes(rules, &out.Deployment)
	validate.Keyspaces(rules, &out.Deployment)
	validate.Databases(rules, &out.Deployment)
	for _, key := range sortedKeys(l.contents) {
		out.Deployment.Files = append(out.Deployment.Files, l.contents[key])
	}
	if len(l.problems) == 0 { // the parts were checked with line numbers; this is the server's full check
		validate.Deployment(rules, &out.Deployment)
	}
	return out
}

// convert fills in the entry's Spec.
func (e *entry) convert() {
	if e.c.Provider != nil {
		return // rejected by the key table
	}
	e.resolveEnvironment()
	e.templates()
	e.spec.Name = e.name
	e.x = e.extension()
	e.image()
	if e.x.Static != nil {
		e.convertStatic()
		return
	}
	e.process()
	e.security()
	e.resources()
	e.mounts()
	e.fileMounts()
	e.network()
	e.ports()
	e.routes()
	e.traefik()
	e.uncloud()
	e.health()
	e.database()
	e.hooks()
	e.dependencies()
	e.kind()
	e.mode()
	e.portRanges()
	e.fleet()
	e.scale()
	e.volumeTemplates()
	e.sessions()
	e.restart()
	e.updates()
	e.placement()
	e.logging()
	e.jobTriggers()
	e.labels()
}

func nonEmpty[M ~map[string]string](m M) map[string]string {
	if len(m) == 0 {
		return nil
	}
	return m
}

// dependencies turns depends_on into Spec.DependsOn, sorted by service.
func (e *entry) dependencies() {
	for _, name := range sortedKeys(e.c.DependsOn) {
		dep := e.c.DependsOn[name]
		if !e.active(name) {
			continue // checkReferences has reported it, unless it is optional
		}
		condition, ok := conditions[dep.Condition]
		if !ok {
			e.bad(at("depends_on", name, "condition"), "unknown condition %q: use service_started, service_healthy "+
				"or service_completed_successfully", dep.Condition)
		}
		e.spec.DependsOn = append(e.spec.DependsOn, holdfast.Dependency{
			Service: name, Condition: condition, Restart: dep.Restart, Optional: !dep.Required,
		})
	}
}

var conditions = map[string]string{
	"": "started", "service_started": "started", "service_healthy": "healthy", "service_completed_successfully": "completed",
}

// active reports whether a service or job is part of this deployment.
func (l *loading) active(name string) bool {
	if _, ok := l.project.Services[name]; ok {
		return true
	}
	_, ok := l.project.Jobs[name]
	return ok
}
