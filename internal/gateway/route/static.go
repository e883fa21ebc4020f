package route

import (
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// files returns r's files if r is a static replica on this node, or nil.
func (b *builder) files(r replica) *Files {
	if r.spec == nil || r.spec.Static == nil || r.Node != b.self {
		return nil
	}
	return &Files{Image: r.spec.Image, Spec: *r.spec.Static}
}

// static returns the endpoint for svc's static files on this node. It picks the ready replica of
// the desired release, or else the newest. There is only one endpoint, so that during a rollout all
// files of a page come from the same release.
func (b *builder) static(svc *holdfast.Service, replicas []replica, port func(replica) uint16) (Endpoint, bool) {
	var best Endpoint
	for _, r := range replicas {
		if r.phase != Ready || b.files(r) == nil || port(r) == 0 {
			continue
		}
		wanted := r.Release == svc.Release
		if best.Replica == "" || wanted || best.Release != svc.Release && r.Release > best.Release {
			best = Endpoint{Replica: r.ID, Release: r.Release}
		}
	}
	return best, best.Replica != ""
}
