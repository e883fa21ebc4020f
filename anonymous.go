package holdfast

import (
	"crypto/sha256"
	"encoding/hex"
	"path"
	"slices"
	"strings"
)

// LineageLabel marks anonymous volumes that outlive their replica. See Replica.Lineage.
const LineageLabel = "holdfast.lineage"

// AnonymousVolumes returns the mount targets of the service's anonymous volumes: those in the
// Compose file, and the image's volumes that no other mount covers.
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

// Inherits reports whether a replica inherits the anonymous volumes of its predecessor in the slot,
// which must stop first. Otherwise anonymous volumes are removed with their replica.
func (s *Spec) Inherits() bool {
	return s.Kind == Stateful && s.Mode != Job && s.Update.Canary == nil && len(s.AnonymousVolumes()) > 0
}

// AnonymousName returns the name of the anonymous volume created for a replica at target.
func AnonymousName(replica, target string) string {
	sum := sha256.Sum256([]byte(target))
	return replica + "." + hex.EncodeToString(sum[:6])
}

// InheritedVolume returns the name of the anonymous volume of r's lineage at target.
func (r *Replica) InheritedVolume(target string) string {
	return r.App + "_" + AnonymousName(strings.TrimPrefix(r.Lineage, r.App+"-"), path.Clean(target))
}
