package gateway

import "sync"

// bell tells its listeners that something happened; what happens again before one has looked is told once.
type bell struct {
	mu        sync.Mutex
	listeners map[chan struct{}]struct{}
}

func (b *bell) listen() (rung <-chan struct{}, stop func()) {
	c := make(chan struct{}, 1)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.listeners == nil {
		b.listeners = map[chan struct{}]struct{}{}
	}
	b.listeners[c] = struct{}{}
	return c, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.listeners, c)
	}
}

// poke never blocks.
func (b *bell) poke() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for c := range b.listeners {
		poke(c)
	}
}
