package upstream

import "sync/atomic"

// MirrorMax limits the concurrent mirrored requests per backend.
const MirrorMax = 64

// Mirror counts a backend's mirrored requests. Safe for concurrent use.
type Mirror struct {
	inFlight     atomic.Int64
	done, missed atomic.Uint64
}

// Begin reports whether another request may be mirrored. If so, the caller must call End. If not,
// the request counts as missed.
func (m *Mirror) Begin() bool {
	if m.inFlight.Add(1) > MirrorMax {
		m.End(false)
		return false
	}
	return true
}

// End records whether a mirrored request got a response or was missed.
func (m *Mirror) End(answered bool) {
	m.inFlight.Add(-1)
	if answered {
		m.done.Add(1)
	} else {
		m.missed.Add(1)
	}
}

// Counts returns how many mirrored requests got a response and how many were missed.
func (m *Mirror) Counts() (done, missed uint64) { return m.done.Load(), m.missed.Load() }
