package plan

import (
	"strings"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Fixed volumes, which are inherited anonymous volumes and those of global services, never move to
// another node. They have bindings so that their node notices when they are missing.

// bindFixedVolumes records the bindings of fixed volumes for the replicas with desired state Run.
func (w *serviceReconciler) bindFixedVolumes() {
	if w.target.Spec.Mode != holdfast.Global && !w.target.Spec.Inherits() {
		return
	}
	settled := map[holdfast.VolumeBinding]bool{}
	for _, r := range w.all {
		if r.Desired != holdfast.Run {
			continue
		}
		for _, h := range w.fixedBindings(r) {
			if settled[h] || w.snap.BindingOn(h.Volume, h.Node).Node == h.Node || obsolete(w.snap, &h) {
				continue
			}
			settled[h] = true
			h.Since = w.now
			w.recordBinding(h, r)
		}
	}
}

func (w *serviceReconciler) fixedBindings(r *replica) (homes []holdfast.VolumeBinding) {
	rel := w.release(&w.svc, r.Release)
	if rel == nil {
		return nil
	}
	local := localData(w.snap, r.App, &rel.Spec)
	if rel.Spec.Mode == holdfast.Global {
		for _, volume := range local.Volumes {
			homes = append(homes, holdfast.VolumeBinding{Volume: volume, Node: r.Node, PerNode: true})
		}
	}
	if r.Lineage != "" {
		for _, target := range local.Anonymous {
			homes = append(homes, holdfast.VolumeBinding{Volume: r.InheritedVolume(target), Node: r.Node, Lineage: r.Lineage})
		}
	}
	return homes
}

// obsolete reports whether h binds a fixed volume that no replica will mount again.
func obsolete(snap *store.Snapshot, h *holdfast.VolumeBinding) bool {
	switch {
	case h.PerNode:
		for _, db := range snap.Databases.All("") {
			if db.Volume == h.Volume && db.Member(h.Node) != nil { // its node may join again
				return false
			}
		}
		shared, ok := snap.VolumeBindings.Get(h.Volume)
		return gone(snap, h.Node) || ok && shared.Node == h.Node
	case h.Lineage != "":
		return gone(snap, h.Node) || !inheritable(snap, h.Lineage)
	}
	return false
}

// inheritable reports whether a lineage is still the current one of its slot. See predecessor.
func inheritable(snap *store.Snapshot, lineage string) bool {
	slot := lineage[:strings.LastIndex(lineage, "-")+1]
	var newest *holdfast.Replica
	for id, r := range snap.Replicas.All(slot) {
		switch {
		case r.Lineage == "" || len(id) != len(lineage): // a different length means another service
		case r.Lineage == lineage && r.Desired == holdfast.Run:
			return true
		case newest == nil || r.Created.After(newest.Created) || r.Created.Equal(newest.Created) && r.Lineage == lineage:
			newest = r
		}
	}
	return newest != nil && newest.Lineage == lineage
}

func (p *planner) reapFixedBindings() {
	var old []any
	for _, h := range p.snap.VolumeBindings.All("") {
		if obsolete(p.snap, h) {
			old = append(old, h)
		}
	}
	p.deleteRecords(old, "volume records", "no replica will mount them")
}

// perNodeBinding returns the binding of a global service's volume on node on, or, if on is "", on
// the node where the volume is missing. It returns nil if there is none.
func perNodeBinding(snap *store.Snapshot, volume, on string) (*holdfast.VolumeBinding, error) {
	_, shared := snap.VolumeBindings.Get(volume)
	var found *holdfast.VolumeBinding
	for _, h := range snap.VolumeBindings.All(volume + "/") {
		switch {
		case h.Node == on && (h.Missing || !shared):
			return h, nil
		case on != "" || !h.Missing:
		case found != nil:
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "volume %s is missing on several nodes: choose one with --on NODE", volume)
		default:
			found = h
		}
	}
	return found, nil
}
