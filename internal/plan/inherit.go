package plan

import (
	"fmt"
	"slices"

	"github.com/holdfast/holdfast"
)

// predecessor returns the replica whose anonymous volumes the next of rel in slot s takes over, on that one's node; nil when it begins with
// new ones. Only `up -V` and `down` give them up.
func (w *work) predecessor(rel *holdfast.Release, s *slot) *replica {
	if !rel.Spec.Inherits() {
		return nil
	}
	for _, r := range slices.Backward(w.all) {
		if r.Slot != s.number || r.Lineage == "" {
			continue
		}
		if renewed := r.Release < w.svc.Renewed && w.svc.Renewed <= rel.Number; renewed {
			return nil
		}
		return r
	}
	return nil
}

// anonymousVolumes renews those of a new release when that is asked for, and tells of those that will not last, once.
func (dp *deployer) anonymousVolumes(s *holdfast.Service, spec *holdfast.Spec, current *holdfast.Release) {
	if dp.d.RenewVolumes {
		s.Renewed = s.Release
	}
	if spec.Inherits() || spec.Mode == holdfast.Job {
		return
	}
	for _, target := range spec.AnonymousVolumes() {
		if current == nil || current.Spec.Inherits() || !slices.Contains(current.Spec.AnonymousVolumes(), target) {
			dp.add(Action{
				App: s.App, Service: s.Name, Note: true, Text: fmt.Sprintf("what service %s writes to %s is gone with each restart and update", s.Name, target),
				Reason: "to keep it, mount a volume with a name there",
			})
		}
	}
}
