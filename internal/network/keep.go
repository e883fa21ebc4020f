package network

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
)

// keep brings back what others took from the node's network, until the Network is closed: firewalls that start, reload
// or stop clear the rules of everybody, and a link ends with its process.
func (n *Network) keep() {
	ticker := time.NewTicker(n.cfg.keepEvery)
	defer ticker.Stop()
	for {
		select {
		case <-n.closed:
			return
		case <-ticker.C:
			if err := n.restore(); err != nil {
				n.cfg.Log.Warn("bring back the node's network", "err", err)
			}
		}
	}
}

// restore applies the last table again if a part of what it made may be gone.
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
		if err := n.passFirewalls(); err != nil { // first: what it writes counts as a change as well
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
