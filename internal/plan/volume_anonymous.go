package plan

import (
	"fmt"
	"slices"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// predecessor returns the replica whose anonymous volumes, and therefore node, the next replica of
// rel in slot s inherits. It returns nil if that replica starts with new volumes. Only `up -V` and
// `down` discard them.
func (w *serviceReconciler) predecessor(rel *holdfast.Release, s *slot) *replica {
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

// anonymousVolumes renews a new release's anonymous volumes if requested, and warns once about
// those that will not persist.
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
				App: s.App, Service: s.Name, Note: true, Text: fmt.Sprintf("data that service %s writes to %s is lost on every restart and update", s.Name, target),
				Reason: "to keep it, mount a named volume there",
			})
		}
	}
}
