package control

import (
	"iter"
	"maps"
	"sync"
)

// Reasons are why services have as many replicas as they have by their load, as this process finds now. It has none while it does
// not lead. The zero Reasons are ready for use, by several goroutines.
type Reasons struct {
	mu sync.Mutex
	of map[string]string // by app/service
}

// All yields the reason of each service, by app/service, in no order.
func (r *Reasons) All() iter.Seq2[string, string] {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.All(maps.Clone(r.of))
}

func (r *Reasons) set(service, why string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.of == nil {
		r.of = map[string]string{}
	}
	r.of[service] = why
}

// forget drops the reasons of services for which gone returns true.
func (r *Reasons) forget(gone func(service string) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.of, func(service, _ string) bool { return gone(service) })
}
