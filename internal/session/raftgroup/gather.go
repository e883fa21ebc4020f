package raftgroup

import "time"

// gather holds back batches of this node's clients until it is worth handing them in: one lot is under way at a time, and
// when it is answered the next waits a moment for the clients that were. Else those who came meanwhile and those who were
// answered would take turns, each at half the rate that one write to the disk for all of them gives.
type gather struct {
	waiting  []batch
	bytes    int // that wait
	underWay int // batches
	lot      int // bytes of the last lot
	arrived  int // bytes since it was answered
	begun    time.Time
	until    time.Time // for how long to wait; zero: not
	skip     int       // lots that need not be waited for: it was of no use lately
	timer    *time.Timer
}

type batch struct {
	data []byte
	done func([][]byte, error)
}

const (
	waitShare = 4                    // of the time that the last lot took
	longest   = 2 * time.Millisecond // wait
	shortest  = 50 * time.Microsecond
	skipLots  = 16
	overdue   = time.Second // when a lot that is under way is not waited for: its leader may be lost
)

func (w *gather) add(b batch) {
	if w.bytes+len(b.data) > maxPending {
		b.done(nil, ErrBusy)
		return
	}
	w.bytes += len(b.data)
	w.waiting = append(w.waiting, b)
	w.arrived += len(b.data)
}

// take returns what is to be handed in now, if anything.
func (w *gather) take(now time.Time) []batch {
	if len(w.waiting) == 0 || w.underWay > 0 && now.Sub(w.begun) < overdue {
		return nil
	}
	if !w.until.IsZero() && w.arrived < w.lot {
		if left := w.until.Sub(now); left > 0 {
			w.timer.Reset(left)
			return nil
		}
		if w.arrived < w.lot/2 {
			w.skip = skipLots
		}
	}
	lot := w.waiting
	w.lot, w.begun = w.bytes, now
	w.waiting, w.bytes = nil, 0
	w.underWay += len(lot)
	return lot
}

// answered notes that a batch of the lot was.
func (w *gather) answered(now time.Time) {
	if w.underWay--; w.underWay > 0 {
		return
	}
	w.arrived, w.until = 0, time.Time{}
	wait := min(now.Sub(w.begun)/waitShare, longest)
	if w.skip > 0 {
		w.skip--
	} else if wait >= shortest {
		w.until = now.Add(wait)
	}
}
