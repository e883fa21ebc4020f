package api

import "github.com/holdfast/holdfast/pkg/holdfast"

// SafetyReport predicts how faults would affect one service.
type SafetyReport struct {
	App      string         `json:"app"`
	Service  string         `json:"service"`
	Kind     holdfast.Kind  `json:"kind"`
	Down     string         `json:"down,omitempty"` // why it is down now; empty if it is serving
	Outcomes []FaultOutcome `json:"outcomes"`
}

// FaultOutcome is what a fault would do to a service.
type FaultOutcome struct {
	Fault    Fault  `json:"fault"`
	Safe     bool   `json:"safe"`             // neither DataLoss nor Outage
	DataLoss bool   `json:"dataLoss"`         // state that was acknowledged to clients is lost
	Outage   bool   `json:"outage"`           // requests at some running gateway fail until the fault is repaired
	Lost     string `json:"lost"`             // description of what is lost, or "nothing"
	Until    string `json:"until"`            // description of how long clients wait
	Remedy   string `json:"remedy,omitempty"` // how to make it safe
}

// SinglePoint is a single point of failure: the loss of one node causes an outage that lasts, or loses data.
type SinglePoint struct {
	Service string   `json:"service,omitempty"` // "" if it concerns the whole app
	Nodes   []string `json:"nodes,omitempty"`   // names of the nodes, any one of which is enough; empty if that depends on DNS
	Effect  string   `json:"effect"`
	Remedy  string   `json:"remedy"`
}

// Fault is a kind of failure. Where it could hit any node, the prediction is for the worst one.
type Fault string

// The faults that a SafetyReport covers.
const (
	FaultReplicaDies   Fault = "a replica dies"
	FaultAgentRestarts Fault = "an agent restarts"
	FaultAgentDown     Fault = "an agent stays down"
	FaultNodeDown      Fault = "a node is down"
	FaultNodeLost      Fault = "a node is lost for good"
	FaultQuorumLost    Fault = "quorum is lost" // predicted for the replicas on the surviving nodes
	FaultPowerCut      Fault = "all nodes lose power"
)
