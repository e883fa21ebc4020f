package ingress

import "time"

// A short stall must not move a floating IP, because a move breaks every client connection.
const (
	gatewayGrace = 2 * time.Second
	leaseGrace   = 3 * time.Second
)

// observations are what a node knows about its ability to serve clients.
type observations struct {
	gateway    time.Time // when the gateway last responded
	lease      time.Time // when the node last held its lease
	portClosed bool
	withdrawn  bool
}

// tier ranks nodes for a floating IP. Each is the start of a range of tierWidth VRRP priorities.
type tier int

const (
	tierDown       tier = 0
	tierNoQuorum        = noAgentPenalty + iota*tierWidth // the routing table may be stale
	tierWithdrawn                                         // the gateway works, but the node may be switched off soon
	tierPortClosed                                        // above tierWithdrawn, because the port may be closed on all nodes
	tierHealthy

	tierWidth = 28
	// noAgentPenalty is what keepalived subtracts while the agent is down. It moves the four upper tiers to just above tierDown.
	noAgentPenalty tier = 4 * tierWidth
)

// condition is a node's verdict on itself.
type condition struct {
	tier    tier
	serving bool // load balancers should send clients here
	text    string
}

// judge keeps a node in rotation if its problem may affect all nodes. A load balancer would have nowhere else to go.
func (o observations) judge(now time.Time) condition {
	c := condition{tierHealthy, true, "ok"}
	switch {
	case now.Sub(o.gateway) > gatewayGrace:
		return condition{tierDown, false, "down: the gateway does not respond"}
	case now.Sub(o.lease) > leaseGrace:
		c = condition{tierNoQuorum, true, "degraded: no quorum"}
	case o.portClosed:
		c = condition{tierPortClosed, true, "degraded: the HTTP or HTTPS port is not open"}
	}
	if o.withdrawn {
		return condition{min(c.tier, tierWithdrawn), false, "draining"}
	}
	return c
}

// priority returns the VRRP priority, 1 to 254, of the node with the given index among count candidates. The holder outranks its
// tier, so an address moves only to a node in better condition. The others are spread out, so that they time out one at a time.
func priority(t tier, holds bool, index, count int) int {
	if holds {
		return int(t) + tierWidth
	}
	return int(t) + tierWidth - 1 - index*(tierWidth-1)/count
}
