package control

import (
	"iter"
	"maps"
	"sync"
)

// Reasons holds the autoscaler's current reason for each service's replica count. It is empty
// unless this process is the leader. The zero value is ready to use, and it is safe for concurrent
// use.
type Reasons struct {
	mu sync.Mutex
	of map[string]string // by app/service
}

// All yields each service's reason, keyed by app/service, in unspecified order.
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
