package manager

import (
	"sync"
	"time"
)

// pinFor bounds how long an image is pinned for a deploy that never comes.
const pinFor = 10 * time.Minute

// pins protects images, by digest, from removal between their arrival and the release that
// references them. The zero value is ready to use.
type pins struct {
	mu  sync.Mutex
	all map[string][]func()
}

// add pins digest. release is called by drop, or after pinFor.
func (h *pins) add(digest string, release func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.all == nil {
		h.all = map[string][]func(){}
	}
	h.all[digest] = append(h.all[digest], release)
	time.AfterFunc(pinFor, release)
}

// drop unpins digest, if it is pinned.
func (h *pins) drop(digest string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, release := range h.all[digest] {
		release()
	}
	delete(h.all, digest)
}
