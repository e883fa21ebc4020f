package keyspace

import (
	"math/bits"
	"sync"
)

// ref is the address of a slot of a slab, in units of 16 bytes: the number of its chunk and the place in it. 0 is none.
type ref uint32

const (
	unit      = 16
	perChunk  = 1 << 16          // units
	chunkSize = perChunk * unit  // what a chunk holds at most, but for one that is a single slot
	largest   = chunkSize / 4    // of the slots that share a chunk
	smallest  = 32               // of all slots
	single    = ^uint8(0)        // the class of slots with a chunk of their own
	classes   = 4 + 8*(18-6) + 1 // up to largest
	first     = 64 << 10         // bytes of a class' first chunk; each next one is twice as large
)

// slab is memory for records. It consists of few large pieces without pointers, so that a million records are nothing to
// the garbage collector, and hands out slots in classes of size an eighth of a power of two apart.
type slab struct {
	chunks [][]byte // chunk 0 is never used
	idle   []uint16 // numbers of chunks that were given back
	class  [classes]class
	used   int64 // bytes of the slots that are handed out
	held   int64 // bytes of all chunks
	ahead  *ahead
}

// ahead makes chunks ready while others are filled: to touch new memory is most of the work of filling it.
type ahead struct {
	begin sync.Once
	ready chan []byte
	end   chan struct{}
}

const (
	mostAhead = 2    // chunks
	page      = 4096 // or larger
)

// Hurry has new memory made ready by another goroutine until stop is called, for whoever fills s as fast as can be. The lock is
// needed.
func (s *Space) Hurry() (stop func()) {
	a := &ahead{ready: make(chan []byte, mostAhead), end: make(chan struct{})}
	s.slab.ahead = a
	return func() {
		s.slab.ahead = nil
		close(a.end)
	}
}

// take returns a chunk of full size: one that is ready, or else a new one.
func (a *ahead) take() []byte {
	a.begin.Do(func() { go a.run() })
	select {
	case chunk := <-a.ready:
		return chunk
	default:
		return make([]byte, chunkSize)
	}
}

func (a *ahead) run() {
	for {
		chunk := make([]byte, chunkSize)
		for i := 0; i < len(chunk); i += page {
			chunk[i] = 0
		}
		select {
		case a.ready <- chunk:
		case <-a.end:
			return
		}
	}
}

type class struct {
	free  ref // the first of those given back; each holds the next
	bump  ref // the next that was never handed out
	end   ref // where the chunk of bump ends
	grown int // chunks it has had
}

// classOf returns the class for n bytes and the size of its slots.
func classOf(n int) (uint8, int) {
	if n <= 64 {
		n = max((n+unit-1)/unit*unit, smallest)
		return uint8(n/unit - 2), n
	}
	if n > largest {
		return single, (n + unit - 1) / unit * unit
	}
	log := bits.Len(uint(n-1)) - 1 // 2^log < n <= 2^(log+1)
	step := max(1<<(log-3), unit)
	eighth := (n - 1<<log + step - 1) / step // 1 to 8
	return uint8(2 + (log-6)*8 + eighth), 1<<log + eighth*step
}

// alloc returns a slot for n bytes, its class, and false when addresses have run out.
func (s *slab) alloc(n int) (ref, uint8, bool) {
	k, size := classOf(n)
	if k == single {
		at, ok := s.chunk(size)
		if ok {
			s.used += int64(size)
		}
		return at, k, ok
	}
	c := &s.class[k]
	at := c.free
	if at != 0 {
		c.free = ref(le32(s.at(at)))
		s.used += int64(size)
		return at, k, true
	}
	if c.bump+ref(size/unit) > c.end {
		length := min(first<<min(c.grown, 8), chunkSize) / size * size
		length = max(length, size)
		at, ok := s.chunk(length)
		if !ok {
			return 0, k, false
		}
		c.bump, c.end = at, at+ref(length/unit)
		c.grown++
	}
	at = c.bump
	c.bump += ref(size / unit)
	s.used += int64(size)
	return at, k, true
}

func (s *slab) chunk(size int) (ref, bool) {
	if s.chunks == nil {
		s.chunks = make([][]byte, 1, 16)
	}
	s.held += int64(size)
	if n := len(s.idle); n > 0 {
		i := s.idle[n-1]
		s.idle = s.idle[:n-1]
		s.chunks[i] = make([]byte, size)
		return ref(i) * perChunk, true
	}
	if len(s.chunks) == perChunk {
		return 0, false
	}
	var chunk []byte
	if s.ahead != nil && size > chunkSize/2 && size <= chunkSize {
		chunk = s.ahead.take()[:size:size]
	} else {
		chunk = make([]byte, size)
	}
	s.chunks = append(s.chunks, chunk)
	return ref(len(s.chunks)-1) * perChunk, true
}

// release gives back a slot of class k.
func (s *slab) release(at ref, k uint8) {
	if k == single {
		size := int64(len(s.chunks[at/perChunk]))
		s.chunks[at/perChunk] = nil
		s.idle = append(s.idle, uint16(at/perChunk))
		s.used -= size
		s.held -= size
		return
	}
	put32(s.at(at), uint32(s.class[k].free))
	s.class[k].free = at
	s.used -= int64(sizeOf(k))
}

// sizeOf is how large the slots of class k are.
func sizeOf(k uint8) int {
	if k <= 2 {
		return (int(k) + 2) * unit
	}
	log, eighth := 6+(int(k)-3)/8, (int(k)-3)%8+1
	return 1<<log + eighth*max(1<<(log-3), unit)
}

// at returns the memory from at to the end of its chunk.
func (s *slab) at(at ref) []byte { return s.chunks[at/perChunk][at%perChunk*unit:] }
