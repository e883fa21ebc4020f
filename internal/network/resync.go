package network

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
)

// resync repairs outside changes to the node's network until the Network is closed. Firewalls flush
// all rules when they start, reload or stop, and a userspace tunnel's link disappears with its
// process.
func (n *Network) resync() {
	ticker := time.NewTicker(n.cfg.resyncEvery)
	defer ticker.Stop()
	for {
		select {
		case <-n.closed:
			return
		case <-ticker.C:
			if err := n.restore(); err != nil {
				n.cfg.Log.Warn("restore the node's network", "err", err)
			}
		}
	}
}

// restore reapplies the last table if part of it may have been removed.
func (n *Network) restore() error {
	n.applyMu.Lock()
	defer n.applyMu.Unlock()
	if n.table == nil {
		return nil
	}
	changed, err := n.rules.changed()
	if err != nil {
		return err
	}
	if changed {
		if err := n.passFirewalls(); err != nil { // first, because its writes also count as a change
			return err
		}
	}
	if !changed && !n.tunnelGone() {
		return nil
	}
	return n.apply(context.Background(), *n.table)
}

func (n *Network) tunnelGone() bool {
	if n.tunnels.wireguard == 0 {
		return false
	}
	_, err := n.nl.LinkByIndex(n.tunnels.wireguard)
	_, none := errors.AsType[netlink.LinkNotFoundError](err)
	return none || errors.Is(err, syscall.ENODEV)
}
