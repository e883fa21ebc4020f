package server_test

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func callIngress(t *testing.T, c *api.Client) {
	t.Helper()
	ctx, addr := t.Context(), netip.MustParseAddr("2001:db8::1")
	check(t, c.PutFloatingIP(ctx, holdfast.FloatingIP{Address: addr}))
	check(t, c.UpdateIngress(ctx, api.IngressUpdate{TrustedProxies: &[]netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}))
	check(t, c.UpdateIngress(ctx, api.IngressUpdate{HealthPort: new(uint16(7480)), DrainDelay: new(holdfast.Duration(time.Minute))}))
	if v, err := c.Ingress(ctx); err != nil || len(v.FloatingIPs) != 1 || len(v.TrustedProxies) != 1 || v.WithdrawalTime() != time.Minute {
		t.Errorf("the ingress is %+v, %v", v, err)
	}
	if err := c.UpdateIngress(ctx, api.IngressUpdate{HealthPort: new(uint16(holdfast.SessionPort))}); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("take the session store's port: %v", err)
	}
	check(t, c.RemoveFloatingIP(ctx, addr))
	if err := c.RemoveFloatingIP(ctx, addr); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("remove it again: %v", err)
	}
	check(t, c.UpdateIngress(ctx, api.IngressUpdate{HealthPort: new(uint16(0)), TrustedProxies: &[]netip.Prefix{}}))
	if v, err := c.Ingress(ctx); err != nil || len(v.TrustedProxies) != 0 || v.WithdrawalTime() != 0 {
		t.Errorf("after the reset, the ingress is %+v, %v", v, err)
	}
	if _, err := c.SinglePoints(ctx, "none"); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("single points of an unknown app: %v", err)
	}
}
