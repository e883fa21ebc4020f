package upstream

import (
	"context"
	"errors"
	"net/netip"
	"time"
)

// ErrHandedOver is the cause of a context canceled because a successor gateway has taken over.
var ErrHandedOver = errors.New("the next gateway has taken over")

// handedOverGrace is how long traffic that cannot be handed over may continue in the old gateway.
const handedOverGrace = 10 * time.Minute

// Grace returns how long in-flight traffic may continue after ctx is done. It is grace, or longer
// after a handover, when nothing waits for the old gateway.
func Grace(ctx context.Context, grace time.Duration) time.Duration {
	if errors.Is(context.Cause(ctx), ErrHandedOver) {
		return max(grace, handedOverGrace)
	}
	return grace
}

// Resume increments an endpoint's in-flight count for a connection inherited from the previous
// gateway, whether or not the replica is ready. It returns nil if the replica is gone.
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
