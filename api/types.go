package api

import (
	"time"

	"github.com/holdfast/holdfast"
)

// Info tells about the agent that answers.
type Info struct {
	Version  string    `json:"version"`
	Revision string    `json:"revision,omitempty" doc:"VCS revision it was built from"`
	PID      int       `json:"pid"`
	Node     string    `json:"node" doc:"ID of the agent's node"`
	DataDir  string    `json:"dataDir"`
	RunDir   string    `json:"runDir"`
	Started  time.Time `json:"started"`
	Gateway  []string  `json:"gateway,omitempty" doc:"Addresses where the gateway takes HTTP, as host:port"`
	Registry string    `json:"registry,omitempty" doc:"Address where the image registry answers, as host:port"`
	Problems []Problem `json:"problems,omitempty" doc:"What is wrong on this node"`
	Stale    *Stale    `json:"stale,omitempty" doc:"Set while the node has no quorum"`
}

// Problem is something of a node that a person has to do something about, most of all what keeps clients from its services.
type Problem struct {
	App     string `json:"app,omitempty" doc:"Empty: it is about every service with routes or published ports"`
	Service string `json:"service,omitempty"`
	What    string `json:"what" doc:"What is wrong, and why"`
	Advice  string `json:"advice,omitempty" doc:"What to do about it"`
	Served  bool   `json:"served,omitempty" doc:"Clients are served, still"`
}

// Check is something that an agent needs of its machine, as it was found.
type Check struct {
	What   string `json:"what"`
	Found  string `json:"found"`
	Advice string `json:"advice,omitempty"` // what to do; "": all is well
	Severe bool   `json:"severe,omitempty"` // no container runs without it
}

// AppView is an app with all its services and replicas, at one revision.
type AppView struct {
	holdfast.App
	Revision int64         `json:"revision" doc:"Of the snapshot that this was read from"`
	Services []ServiceView `json:"services"`
}

// ServiceView is a service, what of its release matters to a reader, and its replicas.
type ServiceView struct {
	holdfast.Service
	Kind          holdfast.Kind         `json:"kind"`
	KindReason    string                `json:"kindReason"`
	Mode          holdfast.Mode         `json:"mode"`
	Image         string                `json:"image"`
	ContainerName string                `json:"containerName,omitempty" doc:"What the Compose file calls its one replica"`
	Probed        bool                  `json:"probed,omitempty" doc:"It has a health check"`
	Want          int                   `json:"want" doc:"Replicas wanted"`
	Scaling       *holdfast.Scale       `json:"scaling,omitempty" doc:"By what load the number of replicas is decided"`
	Ready         int                   `json:"ready" doc:"Replicas of any release that are ready"`
	Updated       int                   `json:"updated" doc:"Ready replicas of the wanted release"`
	Finished      int                   `json:"finished,omitempty" doc:"Replicas of the wanted release that ended well and are not to be replaced"`
	Ports         []holdfast.Port       `json:"ports,omitempty"`
	Routes        []holdfast.Route      `json:"routes,omitempty"`
	Triggers      []holdfast.Trigger    `json:"triggers,omitempty" doc:"Of a job"`
	DependsOn     []holdfast.Dependency `json:"dependsOn,omitempty"`
	Problems      []Problem             `json:"problems,omitempty" doc:"What keeps clients from it although it runs"`
	Verdict       Verdict               `json:"verdict" doc:"Whether it has reached its desired state"`
	Replicas      []ReplicaView         `json:"replicas" doc:"By slot, then creation"`
}

// ReplicaView is a replica with what it really does.
type ReplicaView struct {
	holdfast.Replica
	Status   holdfast.Status `json:"status"`
	InFlight int             `json:"inFlight,omitempty" doc:"Requests still in flight at gateways, while draining"`
	Ports    []holdfast.Port `json:"ports,omitempty"`
}

// Changes is what a verb changed, or would change.
type Changes struct {
	Revision int64    `json:"revision,omitempty" doc:"Of the commit; 0 when nothing was committed"`
	Changes  []Change `json:"changes"`
	Notes    []Change `json:"notes,omitempty" doc:"What was left as it is, though it may be meant otherwise"`
}

// Change is one decided step.
type Change struct {
	What    string `json:"what"`
	Why     string `json:"why,omitempty"`
	App     string `json:"app,omitempty"`
	Service string `json:"service,omitempty"`
}

// LogLine is one line of a replica's output. It is whole unless Partial.
type LogLine struct {
	Time    time.Time `json:"time"`
	App     string    `json:"app"`
	Service string    `json:"service"`
	Slot    int       `json:"slot"`
	Replica string    `json:"replica"`
	Stream  string    `json:"stream" enum:"stdout,stderr"`
	Partial bool      `json:"partial,omitempty" doc:"The line goes on in the next entry of this replica and stream"`
	Text    string    `json:"text"`
}
