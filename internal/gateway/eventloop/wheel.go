package eventloop

import (
	"math/bits"
	"time"
)

const (
	wheelSlots = 512
	wheelTick  = 50 * time.Millisecond
)

// wheel is a timing wheel of connection deadlines. Extending a deadline is free: the connection
// stays in its slot and is rescheduled when that slot expires. Deadlines beyond the wheel's horizon
// work the same way.
type wheel struct {
	slots [wheelSlots]*conn
	used  [wheelSlots / 64]uint64 // one bit per non-empty slot
	tick  int64                   // the last tick handled
}

// set sets c's deadline to at, measured from the Set's start.
func (w *wheel) set(c *conn, at time.Duration) {
	c.deadline = at
	tick := min(max(int64(at/wheelTick)+1, w.tick+1), w.tick+wheelSlots-1)
	if c.tick != 0 {
		if c.tick <= tick {
			return
		}
		w.remove(c)
	}
	slot := tick % wheelSlots
	c.tick, c.next, c.prev = tick, w.slots[slot], nil
	if c.next != nil {
		c.next.prev = c
	}
	w.slots[slot] = c
	w.used[slot/64] |= 1 << (slot % 64)
}

func (w *wheel) remove(c *conn) {
	if c.tick == 0 {
		return
	}
	slot := c.tick % wheelSlots
	switch {
	case c.prev != nil:
		c.prev.next = c.next
	default:
		if w.slots[slot] = c.next; c.next == nil {
			w.used[slot/64] &^= 1 << (slot % 64)
		}
	}
	if c.next != nil {
		c.next.prev = c.prev
	}
	c.tick, c.next, c.prev = 0, nil, nil
}

// expire calls f for every connection whose deadline is not after now. f removes the connection or
// sets a new deadline.
func (w *wheel) expire(now time.Duration, f func(*conn)) {
	for last := int64(now / wheelTick); w.tick < last; {
		w.tick++
		for c := w.slots[w.tick%wheelSlots]; c != nil; c = w.slots[w.tick%wheelSlots] {
			at := c.deadline
			w.remove(c)
			if at > now {
				w.set(c, at)
				continue
			}
			f(c)
		}
	}
}

// wait returns the time until the next non-empty slot, or -1 if all are empty.
func (w *wheel) wait(now time.Duration) time.Duration {
	for ahead := int64(1); ahead < wheelSlots; {
		slot := (w.tick + ahead) % wheelSlots
		word := w.used[slot/64] >> (slot % 64)
		if word == 0 {
			ahead += 64 - slot%64
			continue
		}
		ahead += int64(bits.TrailingZeros64(word))
		return max(time.Duration(w.tick+ahead)*wheelTick-now, 0)
	}
	return -1
}
