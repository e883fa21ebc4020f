package compose

import (
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
)

// label is an entry of labels or deploy.labels.
type label struct {
	name, value string
	where       []any
}

func (l label) isTrue() bool {
	on, _ := strconv.ParseBool(l.value)
	return on
}

func labelsOf(s types.ServiceConfig) (all []label) {
	for _, name := range sortedKeys(s.Labels) {
		all = append(all, label{name, s.Labels[name], at("labels", name)})
	}
	if s.Deploy != nil {
		for _, name := range sortedKeys(s.Deploy.Labels) {
			all = append(all, label{name, s.Deploy.Labels[name], at("deploy", "labels", name)})
		}
	}
	return all
}

// labels stores the entry's labels. Most labels instruct a tool that watches the Docker API, so it notes those that nothing reads.
func (e *entry) labels() {
	e.spec.Labels = nonEmpty(e.c.Labels)
	e.spec.Annotations = nonEmpty(e.c.Annotations)
	if e.c.Deploy != nil {
		e.spec.DeployLabels = nonEmpty(e.c.Deploy.Labels)
	}
	for _, l := range labelsOf(e.c) {
		if !strings.HasPrefix(strings.ToLower(l.name), "traefik.") {
			e.remark(l.where, "is only stored: tools that read labels from the Docker API do not see it")
		}
	}
}
