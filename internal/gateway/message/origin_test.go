package message

import (
	"net/netip"
	"testing"
)

var (
	fromProxy = Origin{Client: netip.MustParseAddrPort("10.0.0.1:99")}
	isProxy   = netip.MustParsePrefix("10.0.0.0/24").Contains
)

func TestForwarded(t *testing.T) {
	for hops, want := range map[string]string{
		"":                             "10.0.0.1:99",
		"192.0.2.1:4711":               "192.0.2.1:4711",
		"[2001:db8::1]:4711":           "[2001:db8::1]:4711",
		"192.0.2.1,\t::ffff:10.0.0.2":  "192.0.2.1:0",
		"10.0.0.3, 10.0.0.2":           "10.0.0.3:0",
		"192.0.2.1, unknown, 10.0.0.2": "0.0.0.0:0",
		"fe80::1%\"":                   "0.0.0.0:0",
	} {
		if got := fromProxy.Forwarded(isProxy, []string{hops}, nil); got.Client.String() != want || got.Proxied {
			t.Errorf("%q: got %+v, want %s", hops, got, want)
		}
	}
}

// Nothing that a client sends changes what its proxy appends.
func FuzzForwarded(f *testing.F) {
	f.Add("10.0.0.2, 192.0.2.9", "https")
	f.Fuzz(func(t *testing.T, hops, proto string) {
		if got := fromProxy.Forwarded(isProxy, []string{hops}, []string{proto}).Client; !got.IsValid() || got.Addr().Zone() != "" {
			t.Fatalf("the client is %v", got)
		}
		got := fromProxy.Forwarded(isProxy, []string{hops, "192.0.2.1"}, []string{proto, "http"})
		if got.Client.Addr().String() != "192.0.2.1" || got.Secure {
			t.Fatalf("got %+v", got)
		}
	})
}
