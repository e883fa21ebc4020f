//go:build linux

package native

import (
	"fmt"
	"strconv"
	"sync"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// idRanges allocates ranges of host user and group IDs, one per user namespace.
type idRanges struct {
	base, size, count uint32

	mu   sync.Mutex
	used map[uint32]int // reference count by the range's first ID
	next uint32         // round-robin cursor, so that a range is not reused immediately
}

func newIDRanges(base, size, count uint32) *idRanges {
	return &idRanges{base: base, size: size, count: count, used: map[uint32]int{}}
}

// take allocates a range and returns its first ID.
func (r *idRanges) take() (uint32, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for range r.count {
		first := r.base + r.next*r.size
		r.next = (r.next + 1) % r.count
		if r.used[first] == 0 {
			r.used[first] = 1
			return first, nil
		}
	}
	return 0, holdfast.Errorf(holdfast.ErrUnavailable, "all %d user id ranges are in use", r.count)
}

// share adds a reference to a range.
func (r *idRanges) share(first uint32) {
	if first == 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.used[first]++
}

// drop releases a reference to a range. It ignores 0.
func (r *idRanges) drop(first uint32) {
	if first == 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.used[first]--; r.used[first] <= 0 {
		delete(r.used, first)
	}
}

// mapIDs writes the id maps of a child that was cloned into a new user namespace.
func (r *idRanges) mapIDs(pid int, first uint32) error {
	line := fmt.Sprintf("0 %d %d\n", first, r.size)
	dir := "/proc/" + strconv.Itoa(pid)
	if err := writeFile(dir+"/uid_map", line); err != nil {
		return fmt.Errorf("map user ids: %w", err)
	}
	if err := writeFile(dir+"/gid_map", line); err != nil {
		return fmt.Errorf("map group ids: %w", err)
	}
	return nil
}
