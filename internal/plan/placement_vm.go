package plan

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func isVM(spec *holdfast.Spec) bool { return spec.Isolation == holdfast.IsolationVM }

// asContainer returns spec without its isolation. It decides whether a node keeps a replica that cannot move, because a lack
// of VM support is no reason to stop one.
func asContainer(spec *holdfast.Spec) *holdfast.Spec {
	if isVM(spec) {
		spec = new(*spec)
		spec.Isolation = ""
	}
	return spec
}

// allowedNodes returns the nodes that spec may run on, including dead and drained ones.
func allowedNodes(snap *store.Snapshot, spec *holdfast.Spec) (ids []string) {
	for id, n := range snap.Nodes.All("") {
		c := place.Node{Node: n, Status: snap.NodeStatus(id), Only: snap.Nodes.Len() == 1}
		if c.Allowed(spec) && !snap.Removed(id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// checkVM refuses a service of virtual machines if no node can run it, or if one of its replicas must stay on a node that cannot.
func checkVM(snap *store.Snapshot, d *holdfast.Deployment, spec *holdfast.Spec) error {
	if !isVM(spec) || snap.OnKubernetes() {
		return nil
	}
	refuse := func(format string, args ...any) error {
		return holdfast.Errorf(holdfast.ErrConflict, "service %s has isolation vm, but %s", spec.Name, fmt.Sprintf(format, args...))
	}
	capable, allowed := allowedNodes(snap, spec), allowedNodes(snap, asContainer(spec))
	switch {
	case len(capable) == 0 && len(spec.Placement.Constraints) > 0:
		return refuse("no node that meets its placement constraints can run virtual machines: run holdfast node vm setup on one")
	case len(capable) == 0:
		return refuse("no node can run virtual machines: run holdfast node vm setup on a node")
	}
	svc, deployed := snap.Services.Get(store.ServiceKey(d.Name, spec.Name))
	if !deployed || spec.Mode != holdfast.Global && !spec.LocalData(d.Volumes).OnOneNode(svc) {
		return nil
	}
	for _, r := range replicasOf(snap, svc) {
		switch {
		case r.st.State.Ended() || slices.Contains(capable, r.Node) || !slices.Contains(allowed, r.Node):
		case spec.Mode == holdfast.Global:
			return refuse("its node %s cannot run virtual machines: run holdfast node vm setup there, or exclude it with a placement constraint", snap.NodeName(r.Node))
		case NeedsNode(snap, r.Replica):
			return refuse("its data is on node %s, which cannot run virtual machines: run holdfast node vm setup there, or move the data first", snap.NodeName(r.Node))
		}
	}
	return nil
}

// noteEmulation adds one warning for all new releases that may run under emulation.
func (dp *deployer) noteEmulation() {
	services, nodes := map[string]bool{}, map[string]bool{}
	for _, spec := range inOrder(dp.d.Services) {
		if !isVM(spec) || !dp.released[spec.Name] {
			continue
		}
		for _, id := range allowedNodes(dp.snap, spec) {
			if n, _ := dp.snap.Nodes.Get(id); n.VM == holdfast.Emulation {
				services[spec.Name], nodes[id] = true, true
			}
		}
	}
	if len(nodes) > 0 {
		dp.add(Action{
			App: dp.d.Name, Note: true, Reason: "it is slow, and not a security boundary",
			Text: fmt.Sprintf("any replica of %s on %s runs under emulation", strings.Join(sortedKeys(services), ", "), nodeNames(dp.snap, sortedKeys(nodes))),
		})
	}
}

// noteUnsharedLocks warns of each mount that a virtual machine and another replica can write to at the same time. A guest's file locks are
// invisible to other kernels.
func (dp *deployer) noteUnsharedLocks() {
	writers, inVM, changed := map[string]int{}, map[string]string{}, map[string]bool{} // by source
	for _, spec := range inOrder(dp.d.Services) {
		for _, m := range spec.Mounts {
			if m.ReadOnly || m.Source == "" || m.Type == "image" || spec.Database != nil {
				continue
			}
			if writers[m.Source]++; validate.MultiReplica(spec) || spec.Mode != holdfast.Job && spec.Update.Order == "start-first" {
				writers[m.Source]++
			}
			if changed[m.Source] = changed[m.Source] || dp.released[spec.Name]; isVM(spec) {
				inVM[m.Source] = spec.Name
			}
		}
	}
	for _, source := range sortedKeys(inVM) {
		if writers[source] > 1 && changed[source] {
			dp.add(Action{
				App: dp.d.Name, Note: true, Text: fmt.Sprintf("several replicas can write to %s, and those of %s are virtual machines", source, inVM[source]),
				Reason: "file locks do not work between them, so keep no SQLite or other database there",
			})
		}
	}
}

// awaitsVMPlacement reports whether old, a container, must keep running until the slots that are already empty have their virtual
// machines. A virtual machine may not fit where its container was, so two slots could count on the same free capacity.
func (w *serviceReconciler) awaitsVMPlacement(old *replica) bool {
	was := w.release(&w.svc, old.Release)
	return isVM(&w.target.Spec) && was != nil && !isVM(&was.Spec) && w.db == nil && slices.ContainsFunc(w.slots, (*slot).empty)
}
