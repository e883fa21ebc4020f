package holdfast

import (
	"slices"
	"strconv"
	"time"
)

// VirtualNodes are the nodes to which the planner assigns replicas on Kubernetes, which then schedules their pods on any machine.
// A virtual node has no agent and never fails. It stands for one set of volume claims: each member of a replicated database has
// its own, and all other replicas use the first, unless their volume is on another.
var VirtualNodes = func() (ids []string) {
	for i := range 9 {
		ids = append(ids, "kube"+strconv.Itoa(i+1))
	}
	return ids
}()

// IsVirtual reports whether node is one of VirtualNodes.
func IsVirtual(node string) bool { return slices.Contains(VirtualNodes, node) }

// PodUnresponsiveAfter is how long a primary's manager may be silent on Kubernetes before a failover. That is also how the loss of
// its node is detected. The failover is safe even if the primary still runs, because it seals the standbys.
const PodUnresponsiveAfter = 4 * time.Second

// PodStatus is the part of a Status that exists only on Kubernetes. A replica is one run of a pod's container: when the kubelet
// restarts that container, it is another replica.
type PodStatus struct {
	Name     string `json:"name,omitempty"` // "" until the replica has a pod
	UID      string `json:"uid,omitempty"`
	Restarts int32  `json:"restarts,omitempty"` // the container's restart count during this run
	Node     string `json:"node,omitempty"`     // name of the Kubernetes node; "" until the pod is scheduled
	Cordoned bool   `json:"cordoned,omitempty"` // Node takes no new pods; set only for a database member
	// Evicted means that Kubernetes or one of its users removed the pod, or that its node is down. That does not count against
	// the release.
	Evicted bool `json:"evicted,omitempty"`
	// Blocked means that the replica cannot run until an operator deals with Status.Reason.
	Blocked bool `json:"blocked,omitempty"`
}
