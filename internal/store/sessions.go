package store

import (
	"maps"
	"slices"
)

// HasSessionReplica reports whether a node has a replica of any key space. A demoted member has until the groups have removed it.
func (s *Snapshot) HasSessionReplica(node string) bool {
	for _, seats := range s.Seats.All("") {
		if seats.Seats[node] != 0 {
			return true
		}
	}
	return false
}

// SessionVoters returns the IDs, in order, of the nodes that have a voting replica of the key space of the service with this key.
func (s *Snapshot) SessionVoters(key string) (nodes []string) {
	seats, ok := s.Seats.Get(key)
	if !ok {
		return nil
	}
	for node, replica := range seats.Seats {
		if slices.Contains(seats.Voters, replica) {
			nodes = append(nodes, node)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// RevokeSessionReplicas ends, for good, the session replicas of the nodes that match. Call it once in a transaction.
func (tx *Tx) RevokeSessionReplicas(match func(node string) bool) {
	for _, old := range tx.snap.Seats.All("") {
		seats := *old
		seats.Seats = maps.Clone(old.Seats)
		maps.DeleteFunc(seats.Seats, func(node string, _ uint64) bool { return match(node) })
		if len(seats.Seats) < len(old.Seats) {
			tx.Put(&seats)
		}
	}
}
