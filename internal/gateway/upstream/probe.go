package upstream

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
)

const (
	probeTimeout  = 2 * time.Second // for one connection attempt
	probeInterval = time.Second     // between two attempts
)

// Unanswered reports a TCP connection or request that ended before the endpoint responded: it timed out, or the client gave up.
// That proves nothing about the endpoint, so a background probe connects to it. While the probe gets no answer, the endpoint is
// ejected. This takes replicas on lost nodes out of rotation when the cluster has no quorum to declare those nodes dead.
//
// It does not block. An endpoint gets at most one probe per second, however often it is called.
func (e *Endpoint) Unanswered() {
	if e.Site == nil && e.probing.CompareAndSwap(false, true) {
		go e.probe(e.Replica.Gone())
	}
}

// probe ejects the endpoint until it is reachable or ctx ends.
func (e *Endpoint) probe(ctx context.Context) {
	defer e.probing.Store(false)
	for {
		// A replica with a full accept queue fails the probe, but still responds on its open connections.
		lastResponse := e.measured.Load()
		reachable := e.set.opt.Reachable(ctx, e.Addr) || e.measured.Load() != lastResponse
		if e.unreachable.Swap(!reachable) && reachable {
			e.set.wake()
		}
		if pause.For(ctx, probeInterval) != nil || reachable {
			return
		}
	}
}

// reachable reports false when a connection to addr times out or has no route. A refusal is an answer; see Endpoint.Refused.
func reachable(ctx context.Context, addr netip.AddrPort) bool {
	dialer := net.Dialer{Timeout: probeTimeout}
	conn, err := dialer.DialContext(ctx, "tcp", addr.String())
	if err == nil {
		conn.Close()
		return true
	}
	var netErr net.Error
	timeout := errors.As(err, &netErr) && netErr.Timeout()
	return !timeout && !errors.Is(err, syscall.EHOSTUNREACH) && !errors.Is(err, syscall.ENETUNREACH)
}
