package filter

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// maxBuckets limits how many clients a rate limiter tracks.
const maxBuckets = 1 << 16

// Rate is a per-client token bucket implemented with the generic cell rate algorithm: it stores
// only the time at which each bucket will be full again. The usage of other gateways is deducted
// too. Safe for concurrent use.
type Rate struct {
	by, header string
	step       time.Duration // one token
	depth      time.Duration // all tokens
	now        func() time.Time

	mu    sync.Mutex
	full  map[uint64]time.Time // buckets that are not full
	usage map[uint64]int       // local usage that has not been reported yet
}

// Usage is the number of requests that a gateway admitted for one key.
type Usage struct {
	Key uint64 `json:"k"` // the same at all gateways
	N   int    `json:"n"`
}

func rateLimit(r *holdfast.Route, opt Options) (step, error) {
	l := r.RateLimit
	if l == nil {
		return nil, nil
	}
	step, ok := l.Step()
	if !ok {
		return nil, errors.New("a rate limit needs a positive request count and period, and a burst that refills within a year")
	}
	return &Rate{
		by: l.By, header: l.Header, step: step, depth: step * time.Duration(max(l.Burst, 1)), now: opt.Now,
		full: map[uint64]time.Time{}, usage: map[uint64]int{},
	}, nil
}

func (l *Rate) admit(_ context.Context, r *message.Request) *Response {
	if wait := l.take(l.key(r), l.now()); wait > 0 {
		after := strconv.Itoa(int((wait + time.Second - 1) / time.Second))
		return Plain(http.StatusTooManyRequests, "too many requests", message.Field{Name: "Retry-After", Value: after})
	}
	return nil
}

// key returns the key of a request's bucket. Header values are hashed so that credentials are not
// retained.
func (l *Rate) key(r *message.Request) uint64 {
	switch {
	case l.by == "route":
		return 0
	case l.by == "header":
		if v := r.Header.Get(l.header); v != "" {
			sum := sha256.Sum256([]byte(v))
			return binary.BigEndian.Uint64(sum[:])
		}
	}
	addr := holdfast.Subscriber(r.Client)
	b := addr.As16()
	if addr.Unmap().Is4() {
		return binary.BigEndian.Uint64(b[8:])
	}
	return binary.BigEndian.Uint64(b[:8])
}

// take takes a token from key's bucket and returns 0, or returns the time until one is available.
func (l *Rate) take(key uint64, now time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	full := l.fullLocked(key, now).Add(l.step)
	if over := full.Sub(now) - l.depth; over > 0 {
		return over
	}
	l.putLocked(key, full, now)
	if _, ok := l.usage[key]; ok || len(l.usage) < maxBuckets {
		l.usage[key]++
	}
	return 0
}

// fullLocked returns when key's bucket is full.
func (l *Rate) fullLocked(key uint64, now time.Time) time.Time {
	if full := l.full[key]; full.After(now) {
		return full
	}
	return now
}

func (l *Rate) putLocked(key uint64, full, now time.Time) {
	if _, ok := l.full[key]; !ok && len(l.full) >= maxBuckets {
		l.forgetLocked(now)
	}
	l.full[key] = full
}

// forgetLocked drops the full buckets, then arbitrary ones until a quarter of the capacity is free.
// That spreads the cost of the scan over many new clients.
func (l *Rate) forgetLocked(now time.Time) {
	for key, full := range l.full {
		if !full.After(now) {
			delete(l.full, key)
		}
	}
	for key := range l.full {
		if len(l.full) <= maxBuckets*3/4 {
			return
		}
		delete(l.full, key)
	}
}

// Usage returns the local usage since the last call, for up to most keys. The rest is left for the
// next call.
func (l *Rate) Usage(most int) []Usage {
	l.mu.Lock()
	defer l.mu.Unlock()
	var all []Usage
	for key, n := range l.usage {
		if len(all) == most {
			break
		}
		all = append(all, Usage{key, n})
		delete(l.usage, key)
	}
	return all
}

// maxDebt limits how long other gateways' usage can keep a bucket empty. With four reports a
// second, it covers what 50 overloaded gateways admit between two reports.
const maxDebt = 15 * time.Second

// ApplyUsage deducts another gateway's usage. A bucket may go into debt, so that the limit holds
// over time.
func (l *Rate) ApplyUsage(all []Usage) {
	now := l.now()
	last := now.Add(l.depth + maxDebt)
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, t := range all {
		if t.N <= 0 {
			continue
		}
		full := l.fullLocked(t.Key, now)
		if n := int64(last.Sub(full) / l.step); int64(t.N) < n {
			full = full.Add(time.Duration(t.N) * l.step)
		} else {
			full = last
		}
		l.putLocked(t.Key, full, now)
	}
}
