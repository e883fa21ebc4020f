package gateway

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

const (
	rateUsageInterval = 250 * time.Millisecond // report interval
	maxRateUsageKeys  = 4096                   // keys per report
	// MaxRateUsageBytes is the maximum size of an encoded RateUsage.
	MaxRateUsageBytes = 4 << 20
)

// RateUsage lists the rate limit tokens that a gateway consumed, by backend key.
type RateUsage map[string][]filter.Usage

// ParseRateUsage parses a report from another gateway.
func ParseRateUsage(text []byte) (RateUsage, error) {
	var t RateUsage
	if err := json.Unmarshal(text, &t); err != nil {
		return nil, fmt.Errorf("read rate limit counts from another gateway: %w", err)
	}
	return t, nil
}

// WatchRateUsage yields the rate limit tokens that this gateway consumes, four times a second.
// Empty reports are skipped. It returns when ctx is done, another gateway takes over, or yield
// returns false. Only one call may run at a time.
func (g *Gateway) WatchRateUsage(ctx context.Context, yield func(RateUsage) bool) {
	g.rateUsage() // discard stale usage
	for {
		period := rateUsageInterval
		if len(g.filters.limits()) == 0 {
			period = time.Second // only to notice a new limit
		}
		select {
		case <-ctx.Done():
			return
		case <-g.leaving.Done():
			return
		case <-time.After(pause.Aligned(period)):
		}
		if t := g.rateUsage(); len(t) > 0 && !yield(t) {
			return
		}
	}
}

// rateUsage returns the usage since the last call. Keys that do not fit are left for the next
// report.
func (g *Gateway) rateUsage() RateUsage {
	t, room := RateUsage{}, maxRateUsageKeys
	for key, rate := range g.filters.limits() {
		if all := rate.Usage(room); len(all) > 0 {
			t[key] = all
			room -= len(all)
		}
	}
	return t
}

// ApplyRateUsage deducts another node's usage from the rate limiters that both gateways have.
func (g *Gateway) ApplyRateUsage(t RateUsage) {
	limits := g.filters.limits()
	for key, all := range t {
		if rate := limits[key]; rate != nil {
			rate.ApplyUsage(all)
		}
	}
}

// Leaving returns a context that is done when the gateway stops accepting traffic, on shutdown or
// handover.
func (g *Gateway) Leaving() context.Context { return g.leaving }
