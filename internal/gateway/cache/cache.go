// Package cache is a size-limited cache of values derived from strings that clients send
// repeatedly, such as tokens. It keeps the recently used entries.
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
	// entryBytes is the overhead of an entry, excluding its key and its value's declared size.
	entryBytes = 256
)

// Cache maps strings to values. Safe for concurrent use.
type Cache[V any] struct {
	seed  maphash.Seed
	bytes int // capacity of half a shard
	parts [shards]shard[V]
}

// shard has two generations. New and accessed entries go to young. When young is full, it replaces
// old.
type shard[V any] struct {
	mu         sync.Mutex
	young, old map[string]entry[V]
	bytes      int // of young
}

type entry[V any] struct {
	value V
	size  int
}

// New returns a Cache that holds up to the given number of bytes.
func New[V any](bytes int) *Cache[V] {
	return &Cache[V]{seed: maphash.MakeSeed(), bytes: bytes / shards / 2}
}

// Get returns the cached value for text.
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

// Put caches value, which takes size bytes.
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
	s.young[strings.Clone(text)] = e // do not retain the request head
	s.bytes += e.size
}
