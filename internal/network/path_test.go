package network

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestLinkOfDoesNotVisitEachReplica(t *testing.T) {
	if !onNode(t) {
		return
	}
	n := newNode(t)
	n.net("front", "10.208.0.0/20", false)
	address := netip.MustParseAddr("192.0.2.7")
	cost := func() float64 { return testing.AllocsPerRun(10, func() { LinkOf(address) }) }
	empty := cost()
	for i := 1; i <= 20; i++ {
		n.replica("web", i, fmt.Sprint("front=10.208.0.", i))
	}
	if full := cost(); full > 2*empty {
		t.Errorf("%.0f allocations with 20 replicas, %.0f with none", full, empty)
	}
	mac, _ := macs("uplink")
	uplink := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "uplink", MTU: 1400, HardwareAddr: mac}, PeerName: "switch"}
	must(t, netlink.LinkAdd(uplink))
	must(t, netlink.AddrAdd(uplink, mustAddr("192.0.2.7/24")))
	want := holdfast.Link{Segment: netip.MustParsePrefix("192.0.2.0/24"), MAC: mac.String(), MTU: 1400}
	if got := LinkOf(address); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
