package network

import (
	"context"
	"errors"
	"fmt"
)

// Apply brings the node's rules and routes to the state in t. It is level-triggered: t is the
// complete state, and only differences are written, without disturbing the rest.
//
// When it returns, new flows follow t. It deletes the conntrack entries of UDP flows to replicas
// that are no longer ready, and of all flows to removed addresses. It resets TCP connections to
// replicas on newly dead or removed nodes.
//
// Inconsistent entries are skipped, so that one app's mistake does not affect another, and reported
// in an error of kind ErrInvalid or ErrUnsupported. A host port that another program uses is
// skipped and reported as ErrConflict. After any other error, t is only partly applied and Apply
// must be called again.
func (n *Network) Apply(ctx context.Context, t Table) error {
	n.applyMu.Lock()
	defer n.applyMu.Unlock()
	if err := ctx.Err(); err != nil {
		return context.Cause(ctx)
	}
	t, wrong := sanitize(t)
	free, taken, conflict := n.ports.hold(ctx, t.HostPorts)
	t.HostPorts = free
	n.taken.Store(&taken)
	n.table = &t
	if err := errors.Join(n.apply(ctx, t), wrong, conflict); err != nil {
		return fmt.Errorf("apply network table: %w", err)
	}
	return nil
}

// Taken returns the host ports that the last Apply found in use by other programs.
func (n *Network) Taken() []HostPort {
	if taken := n.taken.Load(); taken != nil {
		return *taken
	}
	return nil
}

func (n *Network) apply(ctx context.Context, t Table) error {
	flows := newFlowRules(t)
	if len(t.Others) > 0 && n.last != nil && flows.adds(*n.last) {
		// A replica that first appears as ready needs its route before a rule sends traffic to it.
		// Tunnels need their rules first, so failures here are retried below.
		_ = n.applyRoutes(t)
	}
	if err := n.rules.apply(desired(t)); err != nil {
		return err
	}
	// This follows the rules, so that clients reconnect to another replica. Lack of kernel support
	// must not block the rest.
	if err := n.resetLost(lostAddrs(n.reset, t)); err != nil {
		n.cfg.Log.Error("reset connections to a dead node", "err", err)
	}
	n.reset = t
	if err := n.applyAddress(t.This.Link.Addr); err != nil {
		return err
	}
	if err := n.applyTunnels(t); err != nil {
		return err
	}
	if err := n.applyWireGuard(ctx, t); err != nil {
		return err
	}
	if err := n.applyRoutes(t); err != nil {
		return err
	}
	return n.applyFlows(flows)
}

func (n *Network) applyFlows(want flowRules) error {
	last := n.last
	if last == nil { // first call in this process, or the previous one failed
		last = &flowRules{}
	} else if !want.takesAway(*last) {
		n.last = &want
		return nil
	}
	n.last = nil
	if err := n.deleteStaleFlows(want, *last); err != nil {
		return err
	}
	n.last = &want
	return nil
}
