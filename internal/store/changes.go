package store

// Table names for Change. Only the tables that callers need are exported.
const (
	Apps            = appKind
	Services        = serviceKind
	Releases        = releaseKind
	Replicas        = replicaKind
	Statuses        = statusKind
	Drains          = drainKind
	Occupancies     = occupancyKind
	Nodes           = nodeKind
	NodeStatuses    = nodeStatusKind
	LivenessReports = livenessKind
	VolumeBindings  = bindingKind
	Allocations     = allocationKind
	Moves           = moveKind
	Databases       = databaseKind
	Files           = fileKind
	Principals      = principalKind

	ReplicatedVolumes = replicatedKind
	VolumeCopies      = copyKind
)

// Change identifies a key whose value may have changed.
type Change struct{ Table, Key string }

// delta holds the changes from one snapshot to the next. Deltas link forward, so the holder of a
// snapshot can reach all later changes, and older deltas are garbage collected.
type delta struct {
	changes []Change
	next    *delta
}

// Since returns the changes since former, an earlier snapshot of the same store. A key may appear
// more than once. It reports false if the changes are unknown because the store reloaded its state.
func (s *Snapshot) Since(former *Snapshot) (changes []Change, ok bool) {
	switch {
	case s == former:
		return nil, true
	case s.tried != nil:
		return s.last.changes, s.tried == former
	case former.Revision > s.Revision:
		return nil, false
	}
	for at := former.last; at != s.last; at = at.next {
		if at.next == nil {
			return nil, false
		}
		changes = append(changes, at.next.changes...)
	}
	return changes, true
}

// advance completes and returns the delta for the snapshot being taken.
func (s *state) advance() *delta {
	next := &delta{changes: s.changes}
	if s.last != nil {
		s.last.next = next
	}
	s.last, s.changes = next, nil
	return next
}
