package upstream

import (
	"net/netip"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
)

func TestClientsLimit(t *testing.T) {
	addr := netip.MustParseAddr
	now, told := time.Unix(1, 0), []netip.Addr{}
	c := New(Options{
		ClientConns: 2, Proxies: proxyproto.Proxies{netip.MustParsePrefix("10.0.0.0/8")},
		Now: func() time.Time { return now }, OnTooMany: func(a netip.Addr) { told = append(told, a) },
	}).Clients()
	for _, step := range []struct {
		client string
		leave  bool
		want   bool
	}{
		{client: "192.0.2.1", want: true},
		{client: "::ffff:192.0.2.1", want: true}, // the same
		{client: "192.0.2.1"},
		{client: "192.0.2.2", want: true},
		{client: "192.0.2.1", leave: true},
		{client: "192.0.2.1", want: true},
		{client: "2001:db8::1", want: true},
		{client: "2001:db8::2", want: true}, // of the same /64
		{client: "2001:db8::3"},
		{client: "2001:db8:0:1::3", want: true},
		{client: "10.1.1.1", want: true}, // a proxy
		{client: "10.1.1.1", want: true},
		{client: "10.1.1.1", want: true},
	} {
		if step.leave {
			c.Leave(addr(step.client))
			continue
		}
		if got := c.Enter(addr(step.client)); got != step.want {
			t.Errorf("%s: %v", step.client, got)
		}
	}
	if c.Refused() != 2 || len(told) != 1 || told[0] != addr("192.0.2.1") {
		t.Errorf("%d refused, told of %v", c.Refused(), told)
	}
	c.Resume(addr("192.0.2.1")) // inherited: may exceed the limit
	for range 3 {
		c.Leave(addr("192.0.2.1"))
	}
	now = now.Add(time.Minute)
	if !c.Enter(addr("192.0.2.1")) || !c.Enter(addr("192.0.2.1")) || c.Enter(addr("192.0.2.1")) || len(told) != 2 { //nolint:staticcheck // each call counts one more connection
		t.Errorf("after all left: told of %v", told)
	}
}

func TestClientsWithoutLimit(t *testing.T) {
	c := New(Options{ClientConns: -1}).Clients()
	for range 5 {
		if !c.Enter(netip.MustParseAddr("192.0.2.1")) {
			t.Fatal("refused")
		}
	}
	c.Leave(netip.MustParseAddr("192.0.2.1"))
	if c.Refused() != 0 {
		t.Error("counted")
	}
}
