package compose

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// swarmAction matches a template action that refers to Swarm's data.
var swarmAction = regexp.MustCompile(`\{\{([^{}]*[^\w{}])?\.(Service|Node|Task)\.[^{}]*\}\}`)

// placeholders returns the values of the Swarm placeholders that are the same for all replicas. Agents expand the others.
func (e *entry) placeholders() holdfast.Placeholders {
	name := e.project.Name + "_" + e.name
	p := holdfast.Placeholders{".Service.Name": name, ".Service.ID": name, ".Node.Platform.OS": "linux"}
	labels := map[string]string{"com.docker.stack.namespace": e.project.Name, "com.docker.stack.image": e.c.Image}
	maps.Copy(labels, cmp.Or(e.c.Deploy, &types.DeployConfig{}).Labels)
	for key, value := range labels {
		p["index .Service.Labels "+strconv.Quote(key)], p[".Service.Labels."+key] = value, value
	}
	return p
}

// templates expands the service's own placeholders in its environment, host name and mounts.
func (e *entry) templates() {
	p := e.placeholders()
	expand := func(text string, where ...any) string {
		if strings.Contains(text, ".Service.ID") && p.Expand(text) != text {
			e.remark(where, "{{.Service.ID}} is %s, not a random value: do not use it as a secret", p[".Service.ID"])
		}
		text = p.Expand(text)
		if swarmAction.MatchString(holdfast.ExamplePlaceholders.Expand(text)) {
			e.remark(where, "has a template that is not expanded: only plain placeholders such as {{.Task.Slot}} are (docs/start/migrate-from-swarm.md)")
		}
		return text
	}
	e.c.Hostname = expand(e.c.Hostname, "hostname")
	e.c.Environment, e.c.Volumes = maps.Clone(e.c.Environment), slices.Clone(e.c.Volumes)
	for name, value := range e.c.Environment {
		if value != nil {
			e.c.Environment[name] = new(expand(*value, "environment", name))
		}
	}
	for i, v := range e.c.Volumes {
		e.c.Volumes[i].Source, e.c.Volumes[i].Target = expand(v.Source, "volumes", i), expand(v.Target, "volumes", i)
	}
}

// volumeTemplates turns each templated volume that the entry mounts into plain volumes, one for each slot if the template has the
// slot. The server therefore authorizes, and the planner places, volumes whose names are final.
func (e *entry) volumeTemplates() {
	for i := range e.spec.Mounts {
		m := &e.spec.Mounts[i]
		key, v := m.Source, e.project.Volumes[m.Source]
		texts := slices.AppendSeq(slices.AppendSeq([]string{v.Name}, maps.Values(v.DriverOpts)), maps.Values(v.Labels))
		if m.Type != "volume" || !slices.ContainsFunc(texts, swarmAction.MatchString) {
			continue
		}
		if strings.Contains(strings.Join(texts, ""), ".Service.") { // it may differ between services
			m.Source += "@" + e.name
		}
		m.PerSlot = e.spec.Mode == holdfast.Replicated && e.volumeInSlot(key, 1).Name != e.volumeInSlot(key, 2).Name
		own := map[string]holdfast.Volume{}
		if !m.PerSlot {
			own[m.Source] = e.volumeInSlot(key, 0)
		}
		slots := min(max(1, e.spec.Replicas, cmp.Or(e.spec.Scale, &holdfast.Scale{}).Max), validate.MaxReplicas)
		for slot := 1; m.PerSlot && slot <= slots; slot++ {
			own[holdfast.SlotVolume(m.Source, slot)] = e.volumeInSlot(key, slot)
		}
		maps.Copy(own, e.expanded[key])
		e.expanded = cloneWith(e.expanded, key, own)
	}
}

// volumeInSlot returns a volume with its templates expanded. Slot 0 stands for a volume that all replicas name.
func (e *entry) volumeInSlot(key string, slot int) holdfast.Volume {
	p, where := e.placeholders(), keyPath{"volumes", key}
	if slot > 0 {
		p[".Task.Slot"] = strconv.Itoa(slot)
	}
	expand := func(text string, below ...any) string {
		if text = p.Expand(text); swarmAction.MatchString(text) {
			e.unsupported(where.at(below...), "", "a volume can use only .Service placeholders and, if a replicated service mounts it and its name has it, "+
				"{{.Task.Slot}}. Use a plain name for a global service, which has a volume on each node, or an anonymous volume for one for each task")
		}
		return text
	}
	v := e.volumeOf(key, e.project.Volumes[key])
	v.Name, v.DriverOpts, v.Labels = expand(v.Name, "name"), maps.Clone(v.DriverOpts), maps.Clone(v.Labels)
	for section, m := range map[string]map[string]string{"driver_opts": v.DriverOpts, "labels": v.Labels} {
		for name, value := range m {
			m[name] = expand(value, section, name)
		}
	}
	if !swarmAction.MatchString(v.Name) {
		validate.Volume(e.rulesAt(where), v)
	}
	return v
}
