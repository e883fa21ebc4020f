package holdfast

import (
	"crypto/sha256"
	"encoding/hex"
	"path"
	"slices"
	"strings"
)

// LineageLabel is on anonymous volumes that outlive their replica: see Replica.Lineage.
const LineageLabel = "holdfast.lineage"

// AnonymousVolumes returns where replicas have volumes without a name: those of the file, and those of the image that nothing covers.
func (s *Spec) AnonymousVolumes() (targets []string) {
	for _, m := range s.Mounts {
		if m.Type == "volume" && m.Source == "" {
			targets = append(targets, m.Target)
		}
	}
	for _, target := range s.ImageVolumes {
		if !slices.ContainsFunc(s.Mounts, func(m Mount) bool { return path.Clean(m.Target) == path.Clean(target) }) {
			targets = append(targets, target)
		}
	}
	return targets
}

// Inherits reports whether a replica takes over the anonymous volumes of the one before it in its slot, which has to end first. Those of
// other services, whose replicas overlap, go with their replica.
func (s *Spec) Inherits() bool {
	return s.Kind == Stateful && s.Mode != Job && s.Update.Canary == nil && len(s.AnonymousVolumes()) > 0
}

// AnonymousName names the anonymous volume that is made for a replica at target.
func AnonymousName(replica, target string) string {
	sum := sha256.Sum256([]byte(target))
	return replica + "." + hex.EncodeToString(sum[:6])
}

// InheritedVolume names the anonymous volume of r's lineage at target.
func (r *Replica) InheritedVolume(target string) string {
	return r.App + "_" + AnonymousName(strings.TrimPrefix(r.Lineage, r.App+"-"), path.Clean(target))
}
