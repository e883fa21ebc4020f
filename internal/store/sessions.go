package store

import (
	"maps"
	"slices"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// HasSessionReplica reports whether node has a replica of any keyspace. A demoted member keeps its
// replicas until the Raft groups remove them.
func (s *Snapshot) HasSessionReplica(node string) bool {
	for _, group := range s.Incarnations.All("") {
		if group.ByNode[node] != 0 {
			return true
		}
	}
	return false
}

// KeyspaceOf returns the keyspace of r, a replica of spec, or nil. A one-off run uses that of the service that it was made from.
// A guest gets the keyspace with its own password.
func (s *Snapshot) KeyspaceOf(r *holdfast.Replica, spec *holdfast.Spec) *holdfast.Keyspace {
	if of := spec.Sessions.GuestOf(); of != "" {
		if space, ok := s.Keyspaces.Get(ServiceKey(r.App, of)); ok {
			return space.ForGuest(r.Service)
		}
		return nil
	}
	service := r.Service
	if spec.OneOff != nil {
		service = spec.OneOff.Of
	}
	space, _ := s.Keyspaces.Get(ServiceKey(r.App, service))
	return space
}

// Guests returns the sorted names of the services that use the keyspace of service, and are not being removed.
func (s *Snapshot) Guests(app, service string) (names []string) {
	for key, other := range s.Services.All(app + "/") {
		if !other.Removing && s.SessionsOf(key).GuestOf() == service {
			names = append(names, other.Name)
		}
	}
	return names
}

// SessionVoters returns the sorted IDs of the nodes with a voting replica of the keyspace of the
// service at key.
func (s *Snapshot) SessionVoters(key string) (nodes []string) {
	group, ok := s.Incarnations.Get(key)
	if !ok {
		return nil
	}
	for node, replica := range group.ByNode {
		if slices.Contains(group.Voters, replica) {
			nodes = append(nodes, node)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// RevokeSessionReplicas permanently revokes the session replicas of the matching nodes. Call it at
// most once per transaction.
func (tx *Tx) RevokeSessionReplicas(match func(node string) bool) {
	for _, old := range tx.snap.Incarnations.All("") {
		group := *old
		group.ByNode = maps.Clone(old.ByNode)
		maps.DeleteFunc(group.ByNode, func(node string, _ uint64) bool { return match(node) })
		if len(group.ByNode) < len(old.ByNode) {
			tx.Put(&group)
		}
	}
}
