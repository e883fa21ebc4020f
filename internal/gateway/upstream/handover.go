package upstream

import (
	"context"
	"errors"
	"net/netip"
	"time"
)

// ErrHandedOver is the cause of a context that ends because the next gateway has taken over.
var ErrHandedOver = errors.New("the next gateway has taken over")

// handedOverGrace is how long what cannot be handed over may go on in the gateway that was replaced.
const handedOverGrace = 10 * time.Minute

// Grace returns how long what is in flight may go on after ctx ended: grace, or longer when nobody waits for it.
func Grace(ctx context.Context, grace time.Duration) time.Duration {
	if errors.Is(context.Cause(ctx), ErrHandedOver) {
		return max(grace, handedOverGrace)
	}
	return grace
}

// Resume counts one more in flight to an endpoint, ready or not: a connection to it that was in flight elsewhere. It
// returns nil when the replica is gone.
func (s *Set) Resume(replica string, addr netip.AddrPort) *Endpoint {
	s.mu.Lock()
	ep := s.endpoints[endpointKey{replica: replica, addr: addr}]
	s.mu.Unlock()
	if ep == nil || ep.Replica.Gone().Err() != nil {
		return nil
	}
	ep.Replica.inFlight.Add(1)
	ep.inFlight.Add(1)
	return ep
}
