package api

import (
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Info describes an agent.
type Info struct {
	Version  string    `json:"version"`
	Revision string    `json:"revision,omitempty" doc:"VCS revision it was built from"`
	PID      int       `json:"pid"`
	Node     string    `json:"node" doc:"ID of the agent's node"`
	DataDir  string    `json:"dataDir"`
	RunDir   string    `json:"runDir"`
	Started  time.Time `json:"started"`
	Gateway  []string  `json:"gateway,omitempty" doc:"HTTP addresses of the gateway, as host:port"`
	Address  string    `json:"address,omitempty" doc:"Host at which clients reach the gateways, if that is not the node's own"`
	Registry string    `json:"registry,omitempty" doc:"Address of the image registry, as host:port"`
	Problems []Problem `json:"problems,omitempty" doc:"Problems on this node"`
	Stale    *Stale    `json:"stale,omitempty" doc:"Set while the node has no quorum"`

	DisksFull bool `json:"disksFull,omitempty" doc:"The members' disks are too full to write the cluster state"`
}

// Problem is a condition on a node that needs an operator, typically one that makes services unreachable.
type Problem struct {
	App     string `json:"app,omitempty" doc:"Empty if it affects every service with routes or published ports"`
	Service string `json:"service,omitempty"`
	What    string `json:"what" doc:"What is wrong, and why"`
	Advice  string `json:"advice,omitempty" doc:"How to fix it"`
	Served  bool   `json:"served,omitempty" doc:"Clients are still being served"`
}

// ReplicationCheck is the What of the Check of what replicated volumes need.
const ReplicationCheck = "replicated volumes"

// Check is the result of checking one host requirement.
type Check struct {
	What   string `json:"what"`
	Found  string `json:"found"`
	Advice string `json:"advice,omitempty"` // how to fix it; empty if the check passed
	Severe bool   `json:"severe,omitempty"` // containers cannot run until it is fixed
}

// AppView is an app with all its services and replicas, at one revision.
type AppView struct {
	holdfast.App
	Revision int64         `json:"revision" doc:"Revision of the cluster state that this was read from"`
	Services []ServiceView `json:"services"`
}

// ServiceView is a service with a summary of its current release, and its replicas.
type ServiceView struct {
	holdfast.Service
	Kind          holdfast.Kind         `json:"kind"`
	KindReason    string                `json:"kindReason"`
	Mode          holdfast.Mode         `json:"mode"`
	Image         string                `json:"image"`
	ContainerName string                `json:"containerName,omitempty" doc:"The container_name from the Compose file"`
	Probed        bool                  `json:"probed,omitempty" doc:"Whether it has a health check"`
	Desired       int                   `json:"desired" doc:"Desired number of replicas"`
	Scaling       *holdfast.Scale       `json:"scaling,omitempty" doc:"Autoscaling policy"`
	Ready         int                   `json:"ready" doc:"Replicas of any release that are ready"`
	Updated       int                   `json:"updated" doc:"Ready replicas of the current release"`
	Finished      int                   `json:"finished,omitempty" doc:"Replicas of the current release that exited successfully and will not be replaced"`
	Ports         []holdfast.Port       `json:"ports,omitempty"`
	Routes        []holdfast.Route      `json:"routes,omitempty"`
	Triggers      []holdfast.Trigger    `json:"triggers,omitempty" doc:"Triggers of a job"`
	DependsOn     []holdfast.Dependency `json:"dependsOn,omitempty"`
	Database      *holdfast.Database    `json:"database,omitempty" doc:"Replication state, if the service is a replicated database"`
	Fleet         *FleetView            `json:"fleet,omitempty"`
	Problems      []Problem             `json:"problems,omitempty" doc:"Problems that make it unreachable although it runs"`
	Verdict       Verdict               `json:"verdict" doc:"Whether it has reached its desired state"`
	Replicas      []ReplicaView         `json:"replicas" doc:"Sorted by slot, then by creation time"`
}

// CountActive returns the number of replicas that have not exited.
func (s *ServiceView) CountActive() int {
	n := 0
	for _, r := range s.Replicas {
		if !r.Status.State.Ended() {
			n++
		}
	}
	return n
}

// ReplicaView is a replica with its observed status.
type ReplicaView struct {
	holdfast.Replica
	Status   holdfast.Status `json:"status"`
	InFlight int             `json:"inFlight,omitempty" doc:"Requests still in flight at gateways, while draining"`
	Clients  int             `json:"clients,omitempty" doc:"TCP connections and UDP flows on published ports that are not HTTP, once they have lasted a second"`
	Ports    []holdfast.Port `json:"ports,omitempty"`

	Isolation   string               `json:"isolation,omitempty" doc:"vm if the replica is a virtual machine"`
	Accelerator holdfast.Accelerator `json:"accelerator,omitempty" doc:"How its node now runs virtual machines: kvm or emulation; omitted for containers and on Kubernetes"`

	Allocation *holdfast.Allocation `json:"allocation,omitempty" doc:"The allocation that holds this game server, without its annotations"`
}

// Reserved reports whether the replica is a game server that has reserved itself through the SDK.
func (r ReplicaView) Reserved() bool {
	return r.Status.Ready && r.Status.Game != nil && r.Status.Game.State == holdfast.GameReserved
}

// WaitsForClients reports whether the replica will stop once its clients have left, or at DrainUntil.
func (r ReplicaView) WaitsForClients() bool {
	return r.Clients > 0 && r.DrainUntil.After(r.StopSince) && r.Status.State.Before(holdfast.Stopping)
}

// Changes lists what a request changed or, in a dry run, would change.
type Changes struct {
	Revision int64    `json:"revision,omitempty" doc:"Revision of the commit; 0 if nothing was committed"`
	Changes  []Change `json:"changes"`
	Notes    []Change `json:"notes,omitempty" doc:"Things left unchanged that the user may have expected to change"`
}

// Change is one planned action and its reason.
type Change struct {
	What    string `json:"what"`
	Reason  string `json:"reason,omitempty"`
	App     string `json:"app,omitempty"`
	Service string `json:"service,omitempty"`
}

// LogLine is one line of a replica's output, or part of one if Partial is set.
type LogLine struct {
	Time    time.Time `json:"time"`
	App     string    `json:"app"`
	Service string    `json:"service"`
	Slot    int       `json:"slot"`
	Replica string    `json:"replica"`
	Stream  string    `json:"stream" enum:"stdout,stderr"`
	Partial bool      `json:"partial,omitempty" doc:"The line continues in the next entry for this replica and stream"`
	Text    string    `json:"text"`
}
