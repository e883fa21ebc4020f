package cache

import (
	"fmt"
	"testing"
)

func TestTheCacheIsBounded(t *testing.T) {
	const limit = 1 << 20
	c := New[int](limit)
	text := func(i int) string { return fmt.Sprintf("%0512d", i) }
	const n = 10_000
	for i := range n {
		c.Put(text(i), i, 8)
		if kept, ok := c.Get(text(i)); !ok || kept != i {
			t.Fatalf("the newest, %d, is %d, %v", i, kept, ok)
		}
		if _, ok := c.Get(text(0)); !ok {
			t.Fatalf("what is asked for again and again is gone after %d others", i)
		}
	}
	bytes := 0
	for i := range c.parts {
		for _, half := range []map[string]entry[int]{c.parts[i].young, c.parts[i].old} {
			for _, e := range half {
				bytes += e.size
			}
		}
	}
	if bytes > limit || bytes < limit/4 {
		t.Errorf("%d bytes are kept, of %d", bytes, limit)
	}
	if _, ok := c.Get(text(1)); ok {
		t.Error("the oldest is not gone")
	}
}
