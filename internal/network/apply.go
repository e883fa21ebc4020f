package network

import (
	"context"
	"errors"
	"fmt"
)

// Apply makes the node's rules and routes as t says. It is level-triggered: t is everything, only what differs is
// written, and nothing that stays flickers. When it returns, new flows go where t says; UDP flows to a replica that is
// no longer ready are cut from it, and so are all flows to an address that is gone. TCP connections to
// replicas of a node that is newly dead or removed are reset. What contradicts the rest of t is
// left out, so that one app's mistake is not another's, and named in an error of ErrInvalid or ErrUnsupported; so is a
// host port that another program on the node has, in one of ErrConflict. With any other error not all of t is done:
// call it again.
func (n *Network) Apply(ctx context.Context, t Table) error {
	n.applyMu.Lock()
	defer n.applyMu.Unlock()
	if err := ctx.Err(); err != nil {
		return context.Cause(ctx)
	}
	t, wrong := sound(t)
	free, taken, conflict := n.ports.hold(ctx, t.HostPorts)
	t.HostPorts = free
	n.taken.Store(&taken)
	n.table = &t
	if err := errors.Join(n.apply(ctx, t), wrong, conflict); err != nil {
		return fmt.Errorf("apply network table: %w", err)
	}
	return nil
}

// Taken returns the host ports of the last Apply that other programs on the node have.
func (n *Network) Taken() []HostPort {
	if taken := n.taken.Load(); taken != nil {
		return *taken
	}
	return nil
}

func (n *Network) apply(ctx context.Context, t Table) error {
	flows := newFlowRules(t)
	if len(t.Others) > 0 && n.last != nil && flows.adds(*n.last) {
		// A replica that is ready when it is first heard of needs its route before a rule leads there. Tunnels need their rules first, so
		// what fails now is done again below.
		_ = n.applyRoutes(t)
	}
	if err := n.rules.apply(desired(t)); err != nil {
		return err
	}
	// After the rules, so that whoever reconnects is led elsewhere. A kernel that cannot do it must not hold up the rest.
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
	if last == nil { // first of this process, or the one before failed
		last = &flowRules{}
	} else if !want.takesAway(*last) {
		n.last = &want
		return nil
	}
	n.last = nil
	if err := n.cut(want, *last); err != nil {
		return err
	}
	n.last = &want
	return nil
}
