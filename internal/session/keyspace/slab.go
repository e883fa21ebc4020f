package keyspace

import (
	"math/bits"
	"sync"
)

// ref is the address of a slab slot: a chunk number and an offset in 16-byte units. 0 is nil.
type ref uint32

const (
	unit      = 16
	perChunk  = 1 << 16          // units
	chunkSize = perChunk * unit  // maximum, except for a chunk that is a single slot
	largest   = chunkSize / 4    // largest slot that shares a chunk
	smallest  = 32               // smallest slot
	single    = ^uint8(0)        // the class of slots with a chunk of their own
	classes   = 4 + 8*(18-6) + 1 // up to largest
	first     = 64 << 10         // size of a class's first chunk; later ones double
)

// slab allocates memory for records. It uses a few large pointer-free chunks, so millions of
// records cost the garbage collector nothing. Size classes are an eighth of a power of two apart.
type slab struct {
	chunks     [][]byte // chunk 0 is never used
	idle       []uint16 // numbers of freed chunks
	class      [classes]class
	used       int64 // bytes of allocated slots
	held       int64 // bytes of all chunks
	prefaulter *prefaulter
}

// prefaulter touches new chunks in the background, because page faults are most of the cost of
// filling them.
type prefaulter struct {
	begin sync.Once
	ready chan []byte
	end   chan struct{}
}

const (
	maxPrefaulted = 2    // chunks
	page          = 4096 // or larger
)

// Prefault prepares new memory on another goroutine until stop is called, to speed up bulk loads.
// The caller must hold the lock.
func (s *Space) Prefault() (stop func()) {
	a := &prefaulter{ready: make(chan []byte, maxPrefaulted), end: make(chan struct{})}
	s.slab.prefaulter = a
	return func() {
		s.slab.prefaulter = nil
		close(a.end)
	}
}

// take returns a full-size chunk, prefaulted if one is ready.
func (a *prefaulter) take() []byte {
	a.begin.Do(func() { go a.run() })
	select {
	case chunk := <-a.ready:
		return chunk
	default:
		return make([]byte, chunkSize)
	}
}

func (a *prefaulter) run() {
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
	free  ref // head of the free list
	bump  ref // next never-used slot
	end   ref // end of bump's chunk
	grown int // chunks allocated so far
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

// alloc returns a slot for n bytes and its class. It reports false if the address space is
// exhausted.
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
	if s.prefaulter != nil && size > chunkSize/2 && size <= chunkSize {
		chunk = s.prefaulter.take()[:size:size]
	} else {
		chunk = make([]byte, size)
	}
	s.chunks = append(s.chunks, chunk)
	return ref(len(s.chunks)-1) * perChunk, true
}

// release frees a slot of class k.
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

// sizeOf returns the slot size of class k.
func sizeOf(k uint8) int {
	if k <= 2 {
		return (int(k) + 2) * unit
	}
	log, eighth := 6+(int(k)-3)/8, (int(k)-3)%8+1
	return 1<<log + eighth*max(1<<(log-3), unit)
}

// at returns the memory from at to the end of its chunk.
func (s *slab) at(at ref) []byte { return s.chunks[at/perChunk][at%perChunk*unit:] }
