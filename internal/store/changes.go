package store

// Tables that a Change may be in, beside those that nobody asks for.
const (
	Apps       = appKind
	Services   = serviceKind
	Releases   = releaseKind
	Replicas   = replicaKind
	Statuses   = statusKind
	Drains     = drainKind
	Nodes      = nodeKind
	Standings  = standingKind
	Witnesses  = witnessKind
	Homes      = homeKind
	Files      = fileKind
	Admissions = admissionKind
)

// Change is a key of a table that may have another value than before.
type Change struct{ Table, Key string }

// step is what changed from one snapshot to the next. Each has the one that follows it, so that who holds a snapshot can go
// on from there, and what nobody can go on from is forgotten.
type step struct {
	changes []Change
	next    *step
}

// Since returns what has changed since former, an earlier snapshot of the same store; a key may be there several times. It
// reports false when that is not known: after the store had to read all anew.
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

// advance ends the step that leads to the snapshot that is made now.
func (s *state) advance() *step {
	next := &step{changes: s.changes}
	if s.last != nil {
		s.last.next = next
	}
	s.last, s.changes = next, nil
	return next
}
