package plan_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestIngressSettings(t *testing.T) {
	addr := netip.MustParseAddr
	snap := store.NewSnapshot(1,
		&holdfast.Node{ID: "a", Name: "n1", Address: addr("192.0.2.1"), Link: holdfast.Link{Segment: netip.MustParsePrefix("192.0.2.0/24")}},
		&holdfast.Ingress{FloatingIPs: []holdfast.FloatingIP{{Address: addr("192.0.2.100"), RouterID: 255}}})
	for want, ip := range map[string]holdfast.FloatingIP{
		"255} {192.0.2.101 [n1]   254}]": {Address: addr("192.0.2.101"), Nodes: []string{"n1"}},
		"[{192.0.2.100 [] eth1  255}]":   {Address: addr("192.0.2.100"), Interface: "eth1"},
		"another floating IP has it":     {Address: addr("192.0.2.101"), RouterID: 255},
		"address of node n1":             {Address: addr("192.0.2.1")},
		"broadcast address":              {Address: addr("192.0.2.255")},
		"want a unicast address":         {Address: addr("2001:db8::1%\n}")},
		"want the absolute path":         {Address: addr("192.0.2.101"), Hook: "hook"},
		`no node is named "n2"`:          {Address: addr("192.0.2.101"), Nodes: []string{"n1", "n2"}},
	} {
		if got := fmt.Sprint(plan.PutFloatingIP(snap, ip)); !strings.Contains(got, want) {
			t.Errorf("%v: got %s, want %s", ip, got, want)
		}
	}
	for want, in := range map[string]*holdfast.Ingress{
		"<nil>":                {HealthPort: 7480, DrainDelay: holdfast.Duration(time.Minute)},
		"want 1s to 2m0s":      {HealthPort: 7480, DrainDelay: holdfast.Duration(time.Hour)},
		"has no effect":        {DrainDelay: holdfast.Duration(time.Minute)},
		"let any client forge": {TrustedProxies: []netip.Prefix{netip.MustParsePrefix("::/0")}},
	} {
		if got := fmt.Sprint(plan.CheckIngress(snap, in)); !strings.Contains(got, want) {
			t.Errorf("%v: got %s, want %s", in, got, want)
		}
	}
}
