// Package cache remembers what was made out of texts that clients send again and again, such as tokens: that of the texts
// that were asked for lately, within a bound in bytes.
//
// May import only the standard library.
package cache

import (
	"hash/maphash"
	"strings"
	"sync"
)

const (
	shards = 16
	// entryBytes is what an entry takes beside its text and what is said of its value's size.
	entryBytes = 256
)

// Cache remembers values by texts. Safe for concurrent use.
type Cache[V any] struct {
	seed  maphash.Seed
	bytes int // of half a shard
	parts [shards]shard[V]
}

// shard has two halves: what is new or asked for goes to young; when that is full it takes old's place.
type shard[V any] struct {
	mu         sync.Mutex
	young, old map[string]entry[V]
	bytes      int // of young
}

type entry[V any] struct {
	value V
	size  int
}

// New returns a Cache of up to so many bytes.
func New[V any](bytes int) *Cache[V] {
	return &Cache[V]{seed: maphash.MakeSeed(), bytes: bytes / shards / 2}
}

// Get returns the value of text, if it is remembered.
func (c *Cache[V]) Get(text string) (V, bool) {
	s := c.of(text)
	s.mu.Lock()
	defer s.mu.Unlock()
	if e, ok := s.young[text]; ok {
		return e.value, true
	}
	e, ok := s.old[text]
	if ok {
		s.add(text, e, c.bytes)
	}
	return e.value, ok
}

// Put remembers value, which takes size bytes.
func (c *Cache[V]) Put(text string, value V, size int) {
	s := c.of(text)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.add(text, entry[V]{value, size + entryBytes + len(text)}, c.bytes)
}

func (c *Cache[V]) of(text string) *shard[V] { return &c.parts[maphash.String(c.seed, text)%shards] }

func (s *shard[V]) add(text string, e entry[V], most int) {
	if s.young == nil || s.bytes+e.size > most {
		s.young, s.old, s.bytes = map[string]entry[V]{}, s.young, 0
	}
	s.young[strings.Clone(text)] = e // not all of the head that it came in
	s.bytes += e.size
}
