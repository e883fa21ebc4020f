package upstream

import (
	"cmp"
	"strings"
	"sync/atomic"
)

// Attempt describes a failed attempt to forward a request.
type Attempt struct {
	Sent       bool // some of the request may have reached the replica
	Responded  bool // some of the response reached the client, or the response was invalid
	Idempotent bool // the method may be repeated (RFC 9110 §9.2.2)
	Replayable bool // the body is empty, or everything sent so far is still buffered
	Tries      int  // attempts that sent data, including this one
	Max        int  // maximum number of attempts; 0 means maxTries
}

// maxTries is the default maximum number of attempts.
const maxTries = 4

// CanRetry reports whether the request may be retried. It always may if nothing was sent. Otherwise
// nothing may have been forwarded to the client, and the request must be idempotent, replayable and
// under Max attempts. Such retries use the backend's retry budget.
func (a Attempt) CanRetry() bool {
	switch {
	case a.Responded:
		return false
	case !a.Sent:
		return true
	}
	return a.Idempotent && a.Replayable && a.Tries < cmp.Or(a.Max, maxTries)
}

// Idempotent reports whether method may be repeated.
func Idempotent(method string) bool {
	switch method {
	case "GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE":
		return true
	}
	return false
}

// budget keeps retries from doubling the load on a failing backend. Each request earns a fifth of a
// retry, unless the route sets another rate. Up to 500 retries accumulate, for when a replica dies
// with many requests in flight.
type budget struct{ tokens atomic.Int64 }

const (
	budgetFull  = 500 * retryCost
	retryCost   = 100
	retryEarned = 20
)

// Earn credits the retry budget for one request.
func (b *Backend) Earn() {
	if b.budget.tokens.Load() < budgetFull {
		b.budget.tokens.Add(int64(cmp.Or(b.Desc().RetryPercent, retryEarned)))
	}
}

// Spend takes one retry from the budget, if there is one.
func (b *Backend) Spend() bool {
	if b.budget.tokens.Add(-retryCost) >= 0 {
		b.Retried.Add(1)
		return true
	}
	b.budget.tokens.Add(retryCost)
	b.NoBudget.Add(1)
	return false
}

// GRPC reports whether contentType is that of a gRPC request. gRPC servers require HTTP/2.
func GRPC(contentType string) bool {
	rest, ok := strings.CutPrefix(contentType, "application/grpc")
	return ok && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

// ShortResponse is the size up to which a response of a declared length is forwarded only when it
// is complete. If the replica dies partway through, the request can still be retried.
const ShortResponse = 16 << 10
