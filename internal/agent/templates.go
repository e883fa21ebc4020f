package agent

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func placeholders(snap *store.Snapshot, spec *holdfast.Spec, r *holdfast.Replica) holdfast.Placeholders {
	node, _ := snap.Nodes.Get(r.Node)
	return r.Placeholders(spec.Mode, cmp.Or(node, &holdfast.Node{Name: r.Node}))
}

// specOf returns a release's spec as r runs it: with the volumes of its slot, and Swarm's placeholders expanded. Volume names are
// never expanded here, because the server has authorized them. Only admins deploy bind mounts.
func specOf(snap *store.Snapshot, release *holdfast.Spec, r *holdfast.Replica) holdfast.Spec {
	spec, p := *release.InSlot(r.Slot), placeholders(snap, release, r)
	spec.Hostname = p.Expand(spec.Hostname)
	spec.Process.Env, spec.Mounts = slices.Clone(spec.Process.Env), slices.Clone(spec.Mounts)
	for i, pair := range spec.Process.Env {
		spec.Process.Env[i] = p.Expand(pair)
	}
	for i, m := range spec.Mounts {
		spec.Mounts[i].Target = p.Expand(m.Target)
		if m.Type == "bind" {
			spec.Mounts[i].Source = p.Expand(m.Source)
		}
	}
	return spec
}

func hostnameOf(snap *store.Snapshot, spec *holdfast.Spec, r *holdfast.Replica) string {
	if spec.Hostname != "" {
		return placeholders(snap, spec, r).Expand(spec.Hostname)
	}
	return fmt.Sprintf("%s-%d", r.Service, r.Slot)
}
