// Package imagecopy decides which nodes copy an image, so that it survives the loss of one node without its registry. A node stores
// only its own architecture's part of an image, so copies are counted for each architecture. The package is pure.
//
// It may import package holdfast, internal/plan/place, and internal/store (for snapshots).
package imagecopy

import (
	"crypto/sha256"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	wanted = 2 // copies for each architecture
	// turn is how long a node has for a missing copy before the next node makes one too. The first may be slow, stuck or full.
	turn     = 30 * time.Second
	idLength = 16
)

// ID returns the ID of an image in holdfast.ImageStatus, or "" if ref has no digest.
func ID(ref string) string {
	_, hex, _ := strings.Cut(ref, "@sha256:")
	return hex[:min(len(hex), idLength)]
}

// Needed yields the images of each service's current and stable release, with the release that names them. It yields none on a single
// node, or on Kubernetes, where the kubelet pulls images.
func Needed(snap *store.Snapshot) iter.Seq2[string, *holdfast.Release] {
	return func(yield func(string, *holdfast.Release) bool) {
		if snap.Nodes.Len() < 2 || snap.OnKubernetes() {
			return
		}
		for _, rel := range snap.Releases.All("") {
			svc, ok := snap.Services.Get(store.ServiceKey(rel.App, rel.Service))
			if !ok || rel.Number != svc.Release && rel.Number != svc.Stable {
				continue
			}
			for _, ref := range rel.Spec.ImageRefs() {
				if ID(*ref) != "" && !yield(*ref, rel) {
					return
				}
			}
		}
	}
}

// Delays returns the needed images that self lacks and that have too few copies, or whose service would fail over to self with a
// replicated volume. For each, it says how long self should leave the copy to other nodes.
// has reports whether self stores an image.
func Delays(snap *store.Snapshot, self *holdfast.Node, has func(ref string) bool) map[string]time.Duration {
	delays := map[string]time.Duration{}
	nodes := slices.DeleteFunc(liveNodes(snap, self.ID), func(n node) bool { return n.Arch != self.Arch })
	for ref, rel := range Needed(snap) {
		if delay, seen := delays[ref]; seen && delay == 0 || !place.RunsImages(self, &rel.Spec) || has(ref) {
			continue
		}
		if hasVolumeOf(snap, self.ID, rel) {
			delays[ref] = 0
			continue
		}
		id, missing := ID(ref), wanted
		for _, n := range nodes {
			if n.stores(id) {
				missing--
			}
		}
		if missing <= 0 {
			continue
		}
		ahead, own := 0, rank(self.ID, id)
		for _, n := range nodes {
			if !n.stores(id) && rank(n.ID, id) < own {
				ahead++
			}
		}
		delays[ref] = time.Duration(max(ahead+1-missing, 0)) * turn
	}
	return delays
}

// hasVolumeOf reports whether node has a copy of a replicated volume that rel mounts.
func hasVolumeOf(snap *store.Snapshot, node string, rel *holdfast.Release) bool {
	app, ok := snap.Apps.Get(rel.App)
	return ok && slices.ContainsFunc(rel.Spec.LocalData(app.Volumes).Volumes, func(volume string) bool {
		rv := snap.ReplicatedVolume(volume)
		return rv != nil && rv.Member(node) != nil
	})
}

// rank orders the nodes differently for each image, which spreads the copies.
func rank(node, image string) string {
	sum := sha256.Sum256([]byte(node + image))
	return string(sum[:])
}

// Gap is an image that a node could get only from a registry.
type Gap struct {
	Image string // the reference, without its digest
	Arch  string // of the nodes that lack it; "" if no node at all has it
	Error string // why a node could not copy it, with the node's name; "" if none has failed
}

// Without returns an image of spec that some node that may run spec could not get from another once the node lost is gone. It returns
// nil if there is none, and on Kubernetes.
func Without(snap *store.Snapshot, spec *holdfast.Spec, lost string) *Gap {
	if snap.OnKubernetes() {
		return nil
	}
	nodes := liveNodes(snap, lost)
	for _, ref := range spec.ImageRefs() {
		id, stored := ID(*ref), map[string]bool{} // by architecture
		for _, n := range nodes {
			if n.stores(id) {
				stored[n.Arch] = true
			}
		}
		i := slices.IndexFunc(nodes, func(n node) bool {
			return id != "" && !stored[n.Arch] && (&place.Node{Node: n.Node, Status: snap.NodeStatus(n.ID)}).Eligible(spec)
		})
		if i < 0 {
			continue
		}
		gap := &Gap{}
		if gap.Image, _, _ = strings.Cut(*ref, "@"); len(stored) > 0 {
			gap.Arch = nodes[i].Arch
		}
		for _, n := range nodes {
			if text := n.images.Errors[id]; text != "" && n.Arch == nodes[i].Arch {
				gap.Error = "node " + n.Name + " cannot copy it: " + text
			}
		}
		return gap
	}
	return nil
}

// node is a node with its report.
type node struct {
	*holdfast.Node
	images holdfast.ImageStatus
}

func (n node) stores(id string) bool {
	_, found := slices.BinarySearch(n.images.Stored, id)
	return found
}

// liveNodes returns the nodes that can serve images, except one.
func liveNodes(snap *store.Snapshot, except string) (nodes []node) {
	for id, n := range snap.Nodes.All("") {
		if id == except || snap.NodeStatus(id).Dead() || snap.Removed(id) {
			continue
		}
		live := node{Node: n}
		if h, ok := snap.Health.Get(id); ok {
			live.images = h.Images
		}
		nodes = append(nodes, live)
	}
	return nodes
}
