package gateway

import "sync"

// notifier wakes its listeners when an event occurs. Events that a listener has not yet received
// are coalesced into one.
type notifier struct {
	mu        sync.Mutex
	listeners map[chan struct{}]struct{}
}

func (b *notifier) listen() (notified <-chan struct{}, stop func()) {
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

// notify wakes all listeners. It never blocks.
func (b *notifier) notify() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for c := range b.listeners {
		notify(c)
	}
}
