package daemon

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// addressEvery is how often the node's address is compared with the machine's.
const addressEvery = 3 * time.Second

// openAddressWatch restarts the agent when the machine has another address in place of the advertised one, or its interface has
// another prefix, MAC address or MTU. An address that is gone without a successor is a problem of the node.
func (d *process) openAddressWatch(ctx context.Context) error {
	addr := d.node.Address
	was := network.LinkOf(addr)
	if d.cfg.Listen == "off" || !was.Segment.IsValid() { // behind NAT the address is not the machine's
		return nil
	}
	go func() {
		for pause.For(ctx, addressEvery) == nil {
			link := network.LinkOf(addr)
			early := addr.IsLoopback() && len(d.cluster.OtherMembers()) > 0 // the agent started before the network
			if link == was && !early {
				d.warnings.Delete("address")
				continue
			}
			next, err := d.cfg.advertised()
			moved := err == nil && next.Addr() != addr && !next.Addr().IsLoopback()
			switch {
			case moved, link != was && link.Segment.IsValid():
				d.restart(&Restart{Reason: fmt.Sprintf("the machine's network has changed; its address was %s and is %s", addr, next.Addr())})
			case !link.Segment.IsValid():
				d.warnings.Store("address", api.Problem{
					What:   fmt.Sprintf("other nodes cannot reach this one: the machine no longer has the address %s", addr),
					Advice: "restore the address, or restart the agent with the new one in --advertise and --listen", Served: true,
				})
			}
		}
	}()
	return nil
}

func (r recoverer) Readdress(ctx context.Context, addresses []string) (report api.RecoveryReport, _ error) {
	if _, stale := r.stale(); !stale {
		return report, holdfast.Errorf(holdfast.ErrConflict, "this node has a quorum: run this on the nodes that have none")
	}
	b := r.d.cluster
	found, err := recovery.Locate(ctx, b.creds, b.addr, addresses)
	if err != nil {
		return report, err
	}
	urls := map[string]string{}
	for id, addr := range found {
		urls[id] = "https://" + addr
		report.Notes = append(report.Notes, fmt.Sprintf("Node %s is at %s.", r.state.Snapshot().NodeName(id), addr))
	}
	slices.Sort(report.Notes)
	r.d.restart(&Restart{Reason: "members have new addresses", Between: func() error {
		members := b.savedMembers()
		maps.Copy(members, found)
		if err := b.saveMembers(members); err != nil || !etcd.Exists(b.cfg.dir("etcd")) {
			return err
		}
		return etcd.SetPeerURLs(b.cfg.dir("etcd"), urls)
	}})
	return report, nil
}
