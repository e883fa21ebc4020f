package upstream

import "sync/atomic"

// MirrorMax is how many copies of a backend's requests are in flight at a time.
const MirrorMax = 64

// Mirror counts copies of a backend's requests. Safe for concurrent use.
type Mirror struct {
	inFlight     atomic.Int64
	done, missed atomic.Uint64
}

// Begin reports whether one more copy may be made. If so, End must follow; if not, it counts as missed.
func (m *Mirror) Begin() bool {
	if m.inFlight.Add(1) > MirrorMax {
		m.End(false)
		return false
	}
	return true
}

// End ends a copy: it was answered, or missed.
func (m *Mirror) End(answered bool) {
	m.inFlight.Add(-1)
	if answered {
		m.done.Add(1)
	} else {
		m.missed.Add(1)
	}
}

// Counts returns how many copies were answered, and how many were missed.
func (m *Mirror) Counts() (done, missed uint64) { return m.done.Load(), m.missed.Load() }
