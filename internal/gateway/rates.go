package gateway

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/filter"
)

const (
	takenEvery = 250 * time.Millisecond // between two reports
	takenMost  = 4096                   // keys in a report
	// TakenBytes bounds how long a report is as text.
	TakenBytes = 4 << 20
)

// Taken is what a gateway let through under limits of rates, by the keys of the routes' backends.
type Taken map[string][]filter.Taken

// ParseTaken reads the report of another gateway.
func ParseTaken(text []byte) (Taken, error) {
	var t Taken
	if err := json.Unmarshal(text, &t); err != nil {
		return nil, fmt.Errorf("read what another gateway let through: %w", err)
	}
	return t, nil
}

// WatchTaken yields what this gateway lets through under its routes' limits of rates, four times a second where there is
// something to tell, until ctx ends, another gateway takes over or yield returns false. It has one caller at a time.
func (g *Gateway) WatchTaken(ctx context.Context, yield func(Taken) bool) {
	tick := time.NewTicker(takenEvery)
	defer tick.Stop()
	g.taken() // of before is too late
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.leaving.Done():
			return
		case <-tick.C:
		}
		if t := g.taken(); len(t) > 0 && !yield(t) {
			return
		}
	}
}

// taken returns what was let through since it was last called. What finds no room in a report is told in the next.
func (g *Gateway) taken() Taken {
	t, room := Taken{}, takenMost
	for key, rate := range g.filters.limits() {
		if all := rate.Taken(room); len(all) > 0 {
			t[key] = all
			room -= len(all)
		}
	}
	return t
}

// Take takes what another node's gateway let through from the limits that both have.
func (g *Gateway) Take(t Taken) {
	limits := g.filters.limits()
	for key, all := range t {
		if rate := limits[key]; rate != nil {
			rate.Take(all)
		}
	}
}

// Leaving is done when the gateway takes nothing new: it ends, or another has taken over.
func (g *Gateway) Leaving() context.Context { return g.leaving }
