// Package plan contains the scheduling and reconciliation logic. Its functions are pure: they turn
// a snapshot, a request and the time into a list of actions, without I/O, a clock or their own
// randomness. Plan computes the leader's next actions. Deploy, Down, Scale and similar functions
// handle user requests. The CLI prints the same actions that are applied to the store.
//
// It may import package holdfast, api (for its report types), its own subpackages, internal/store (for snapshots and
// transactions), internal/network/ipam and libraries.
package plan

import (
	"fmt"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Action is one decision: the writes that carry it out, a description and a reason.
type Action struct {
	App     string `json:"app"`
	Service string `json:"service,omitempty"`
	Replica string `json:"replica,omitempty"`
	Release int    `json:"release,omitempty"`
	Text    string `json:"text"`             // "create replica shop-web-1-k3x9q of release 2 on node a"
	Reason  string `json:"reason,omitempty"` // why, one line
	Quiet   bool   `json:"quiet,omitempty"`  // bookkeeping, hidden from users
	Note    bool   `json:"note,omitempty"`   // informational; writes nothing

	puts      []any
	deletes   []any
	depends   []any
	event     holdfast.EventType
	allocates bool // allocates subnets, addresses or ports
	holds     bool // allocates a game server
	uses      bool // must not be concurrent with an action that allocates
}

// allocationKey serializes the transactions that allocate cluster-wide resources.
const allocationKey = "allotment"

// Apply writes the action into tx. The actions of a plan must be applied in order, because each
// writes whole records that include the changes of earlier ones.
func (a Action) Apply(tx *store.Tx) {
	for _, v := range a.depends {
		tx.Depend(v)
	}
	if a.uses {
		tx.DependOn(allocationKey)
	}
	if a.allocates {
		tx.Serialize(allocationKey)
	}
	if a.holds { // an earlier commit that timed out may yet give the server to another request
		tx.Serialize("game servers")
	}
	for _, v := range a.puts {
		tx.Put(v)
	}
	for _, v := range a.deletes {
		tx.Delete(v)
	}
	if a.event != "" {
		tx.Event(a.Event())
	}
}

// Event returns the event that Apply records, without ID and time. Its Type is "" when there is none.
func (a Action) Event() holdfast.Event {
	return holdfast.Event{
		Type: a.event, App: a.App, Service: a.Service, Release: a.Release, Replica: a.Replica, Node: a.node(),
		Message: a.String(),
	}
}

// Size is the number of keys that Apply writes.
func (a Action) Size() int { return len(a.puts) + len(a.deletes) + 1 }

func (a Action) node() string {
	for _, v := range a.puts {
		switch v := v.(type) {
		case *holdfast.Replica:
			return v.Node
		case *holdfast.NodeStatus:
			return v.Node
		}
	}
	return ""
}

func (a Action) String() string {
	if a.Reason == "" {
		return a.Text
	}
	return a.Text + ": " + a.Reason
}

// Changes reports whether any of actions writes something.
func Changes(actions []Action) bool {
	for _, a := range actions {
		if !a.Note {
			return true
		}
	}
	return false
}

// Apply writes all of actions into tx.
func Apply(tx *store.Tx, actions []Action) {
	for _, a := range actions {
		a.Apply(tx)
	}
}

// serviceAction returns an action that writes a copy of s.
func serviceAction(s *holdfast.Service, event holdfast.EventType, reason, format string, args ...any) Action {
	written := *s
	return Action{
		App: s.App, Service: s.Name, Release: s.Release, Reason: reason, Text: fmt.Sprintf(format, args...),
		puts: []any{&written}, event: event,
	}
}
