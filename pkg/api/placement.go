package api

import "github.com/holdfast/holdfast/pkg/holdfast"

// PlacementReport explains where the replicas of a service run.
type PlacementReport struct {
	App     string          `json:"app"`
	Service string          `json:"service"`
	Mode    holdfast.Mode   `json:"mode"`
	Note    string          `json:"note,omitempty"` // applies to the whole service, such as why it has no replicas
	Slots   []SlotPlacement `json:"slots"`
	// Unused lists the nodes that run no replica of a global service, with the reasons.
	Unused []NodeVerdict `json:"unused,omitempty"`
}

// SlotPlacement explains the placement of one slot of a service.
type SlotPlacement struct {
	Slot    int            `json:"slot"`
	Replica string         `json:"replica,omitempty"` // empty if the slot has no replica
	Release int            `json:"release,omitempty"` // of Replica
	Node    string         `json:"node,omitempty"`    // ID
	State   holdfast.State `json:"state,omitempty"`
	// Placed is the reason for choosing Node, as recorded at the time.
	Placed string `json:"placed,omitempty"`
	// WaitReason is why the slot has no replica, or why its replica is being stopped.
	WaitReason string `json:"waitReason,omitempty"`
	// Nodes ranks the nodes as if the slot were placed now, best first.
	Nodes []NodeVerdict `json:"nodes,omitempty"`
}

// NodeVerdict is the scheduler's evaluation of one node.
type NodeVerdict struct {
	Node    string    `json:"node"`              // ID
	Refused []string  `json:"refused,omitempty"` // reasons why it cannot run the replica; empty if it can
	Waived  []string  `json:"waived,omitempty"`  // reasons that are waived because it is the only node
	Score   NodeScore `json:"score"`
	Summary string    `json:"summary"` // the fields above in words
}

// NodeScore ranks the nodes that can take a replica. Fields are compared in order, and lower is better.
type NodeScore struct {
	Emulated       bool          `json:"emulated,omitempty"`       // the replica's virtual machine would run under emulation
	Cooldown       bool          `json:"cooldown,omitempty"`       // the node failed recently and is still cooling down
	MemoryPressure bool          `json:"memoryPressure,omitempty"` // the node is low on memory, regardless of reservations
	Domains        []DomainCount `json:"domains"`
	Failures       int           `json:"failures,omitempty"` // recent failures of the service on the node
	Own            int           `json:"own"`                // replicas of the service on the node
	Load           int           `json:"load"`               // higher of the CPU and memory percentages reserved, or usable where nothing is reserved
	Replicas       int           `json:"replicas"`           // replicas of all services on the node
	Binpack        bool          `json:"binpack,omitempty"`  // higher is better for Load and Replicas
}

// DomainCount is the number of a service's replicas in one failure domain.
type DomainCount struct {
	Domain string `json:"domain"` // label=value
	Own    int    `json:"own"`
}
