package api

import "github.com/holdfast/holdfast"

// PlacementReport says where the replicas of a service are, and why there.
type PlacementReport struct {
	App     string          `json:"app"`
	Service string          `json:"service"`
	Mode    holdfast.Mode   `json:"mode"`
	Note    string          `json:"note,omitempty"` // what holds for the service as a whole: why it has, or gets, no replicas
	Slots   []SlotPlacement `json:"slots"`
	// Unused are the nodes that have no replica of a global service, and why.
	Unused []NodeVerdict `json:"unused,omitempty"`
}

// SlotPlacement is one slot of a service.
type SlotPlacement struct {
	Slot    int            `json:"slot"`
	Replica string         `json:"replica,omitempty"` // empty: there is none
	Release int            `json:"release,omitempty"` // of Replica
	Node    string         `json:"node,omitempty"`    // ID
	State   holdfast.State `json:"state,omitempty"`
	// Placed is why it was put on Node, as it was decided then.
	Placed string `json:"placed,omitempty"`
	// Waits is why there is no replica, or why it is to go.
	Waits string `json:"waits,omitempty"`
	// Nodes is what the choice would make of each node if the slot were placed now: best first.
	Nodes []NodeVerdict `json:"nodes,omitempty"`
}

// NodeVerdict is what the choice makes of one node.
type NodeVerdict struct {
	Node    string    `json:"node"`              // ID
	Refused []string  `json:"refused,omitempty"` // all reasons why it cannot take the replica; none: it can
	Despite []string  `json:"despite,omitempty"` // what would be reasons too if it were not the only node
	Score   NodeScore `json:"score"`
	Summary string    `json:"summary"` // the fields above in words
}

// NodeScore ranks the nodes that can take a replica. Fields are compared in order, and lower is better.
type NodeScore struct {
	Fell     bool          `json:"fell,omitempty"`  // the node failed recently and is still cooling down
	Short    bool          `json:"short,omitempty"` // the node is low on memory, regardless of reservations
	Domains  []DomainCount `json:"domains"`
	Failures int           `json:"failures,omitempty"` // recent failures of the service on the node
	Own      int           `json:"own"`                // replicas of the service on the node
	Load     int           `json:"load"`               // percentage of CPU or memory that is reserved, whichever is higher
	Replicas int           `json:"replicas"`           // replicas of all services on the node
}

// DomainCount is the number of a service's replicas in one failure domain.
type DomainCount struct {
	Domain string `json:"domain"` // label=value
	Own    int    `json:"own"`
}
