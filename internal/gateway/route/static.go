package route

import (
	"github.com/holdfast/holdfast"
)

// files returns where r's files are when r is static and of this node.
func (b *builder) files(r replica) *Files {
	if r.spec == nil || r.spec.Static == nil || r.Node != b.self {
		return nil
	}
	return &Files{Image: r.spec.Image, Spec: *r.spec.Static}
}

// static returns the endpoint of svc's files on this node: of those that are ready the wanted release's, else the newest.
// There is one only, so that the files of a page are of one release while another takes its place.
func (b *builder) static(svc *holdfast.Service, replicas []replica, port func(*holdfast.Spec) uint16) (Endpoint, bool) {
	var best Endpoint
	for _, r := range replicas {
		if r.phase != Ready || b.files(r) == nil || port(r.spec) == 0 {
			continue
		}
		wanted := r.Release == svc.Release
		if best.Replica == "" || wanted || best.Release != svc.Release && r.Release > best.Release {
			best = Endpoint{Replica: r.ID, Release: r.Release}
		}
	}
	return best, best.Replica != ""
}
