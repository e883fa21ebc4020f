package sim

import (
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const fleetName, fleetMax = "match", 4

func (s *Sim) fleetSpec(image string) holdfast.Spec {
	const second = holdfast.Duration(time.Second)
	spec := s.spec(fleetName, image)
	spec.Fleet = &holdfast.Fleet{Size: holdfast.FleetSize{Buffer: s.random.IntN(3), Max: fleetMax}, Capacity: 4, JoinTimeout: 20 * second, IdleTimeout: 5 * second}
	if s.cfg.Seed%4 == 0 { // its matches resume
		spec.Sessions = &holdfast.Sessions{Mode: holdfast.OwnedSessions}
	}
	return spec
}

// play makes a matchmaker's request, or has players join or leave a server.
func (s *Sim) play() {
	id := fmt.Sprint("m", s.random.IntN(20))
	switch n := s.random.IntN(10); {
	case n < 5:
		r := holdfast.AllocationRequest{}
		if n < 2 {
			r.Counter, r.Amount = holdfast.ClientsCounter, 2
		}
		s.do("allocate", func(snap *store.Snapshot) ([]plan.Action, error) { return plan.Allocate(snap, app, id, r, s.now) })
	case n < 6:
		s.do("release", func(snap *store.Snapshot) ([]plan.Action, error) { return plan.ReleaseAllocation(snap, app, id, s.now) })
	default:
		s.update(func(snap *store.Snapshot, tx *store.Tx) error {
			now := &holdfast.Occupancy{Node: s.nodes[0].id, Clients: map[string]int{}}
			if was, ok := snap.Occupancies.Get(now.Node); ok {
				maps.Copy(now.Clients, was.Clients)
			}
			for id, st := range snap.Statuses.All(app + "-" + fleetName + "-") {
				if s.random.IntN(3) == 0 {
					now.Clients[id] = s.random.IntN(3)
				}
				if now.Clients[id] == 0 || !st.Ready {
					delete(now.Clients, id)
				}
			}
			s.trace("players: %v", now.Clients)
			tx.Put(now)
			return nil
		})
	}
}

// checkFleet checks that no server is allocated twice, that the fleet stays within its size, and that only a release, a failure or a
// user stops an allocated server.
func checkFleet(before, after *store.Snapshot) error {
	holders, slots := map[int]string{}, map[int]bool{}
	for _, a := range after.Allocations.All("") {
		if a.Holds() && holders[a.Slot] != "" {
			return fmt.Errorf("slot %d is allocated to both %s and %s", a.Slot, holders[a.Slot], a.ID)
		} else if a.Holds() {
			holders[a.Slot], slots[a.Slot] = a.ID, true
		}
	}
	held := before.Holders(app)
	for id, r := range after.Replicas.All(app + "-" + fleetName + "-") {
		slots[r.Slot] = slots[r.Slot] || r.Desired == holdfast.Run
		for _, why := range []string{"scaled", "updated", "rolled", "drained", "moves", "moved to", "slot"} {
			if held[id] != nil && strings.Contains(r.StopReason, why) {
				return fmt.Errorf("%s was stopped while it was allocated to %s: %s", id, held[id].ID, r.StopReason)
			}
		}
	}
	if maps.DeleteFunc(slots, func(_ int, used bool) bool { return !used }); len(slots) > fleetMax {
		return fmt.Errorf("the fleet has %d servers", len(slots))
	}
	return nil
}
