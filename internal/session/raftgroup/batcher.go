package raftgroup

import "time"

// batcher implements group commit for this node's client batches. One round of batches is in flight
// at a time, unless it is slow. When it completes, the next round waits briefly for the clients that just got their
// replies. Otherwise clients would split into two alternating sets, each at half the rate that one
// shared disk write allows.
type batcher struct {
	waiting    []batch
	bytes      int // size of waiting
	inFlight   int // number of batches
	roundBytes int // size of the last round
	arrived    int // bytes added since the last round completed
	begun      time.Time
	until      time.Time // end of the wait; zero for no wait
	skip       int       // rounds to submit without waiting, because waiting recently did not help
	armed      time.Time // when timer fires
	timer      *time.Timer
}

type batch struct {
	data []byte
	done func([][]byte, error)
}

const (
	waitShare    = 4 // wait a quarter of the last round's duration
	maxWait      = 2 * time.Millisecond
	minWait      = 50 * time.Microsecond
	skipRounds   = 16
	roundTimeout = 10 * time.Millisecond // then rounds overlap: waiting for a distant leader would only add latency
)

func (w *batcher) add(b batch) {
	if w.bytes+len(b.data) > maxPending {
		b.done(nil, ErrBusy)
		return
	}
	w.bytes += len(b.data)
	w.waiting = append(w.waiting, b)
	w.arrived += len(b.data)
}

// due reports whether the waiting batches should be submitted now.
func (w *batcher) due(now time.Time) bool {
	at := w.until
	switch {
	case len(w.waiting) == 0:
		return false
	case w.inFlight > 0:
		at = w.begun.Add(roundTimeout)
	case w.arrived >= w.roundBytes:
		return true
	}
	if !now.Before(at) {
		return true
	}
	if !w.armed.Equal(at) {
		w.armed = at
		w.timer.Reset(at.Sub(now))
	}
	return false
}

// take returns the batches to submit now, if any.
func (w *batcher) take(now time.Time) []batch {
	if !w.due(now) {
		return nil
	}
	if !w.until.IsZero() && w.arrived < w.roundBytes/2 {
		w.skip = skipRounds
	}
	w.timer.Stop()
	w.armed = time.Time{}
	round := w.waiting
	w.roundBytes, w.begun = w.bytes, now
	w.waiting, w.bytes = nil, 0
	w.inFlight += len(round)
	return round
}

// completed records that one batch of the round has completed.
func (w *batcher) completed(now time.Time) {
	if w.inFlight--; w.inFlight > 0 {
		return
	}
	w.arrived, w.until = 0, time.Time{}
	wait := min(now.Sub(w.begun)/waitShare, maxWait)
	if w.skip > 0 {
		w.skip--
	} else if wait >= minWait {
		w.until = now.Add(wait)
	}
}
