package route

import (
	"net/netip"
	"testing"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func from(client netip.Addr, h message.Fields) *message.Request {
	return &message.Request{Client: client, Header: &h}
}

func TestCanaryTakesItsShare(t *testing.T) {
	for _, percent := range []int{1, 5, 50, 99} {
		c := &Canary{Release: 7, Canary: holdfast.Canary{Percent: percent}}
		taken, total := 0, 20_000
		for i := range total {
			client := netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})
			was := c.Selects(from(client, nil))
			if was {
				taken++
			}
			if was != c.Selects(from(netip.AddrFrom16(client.As16()), message.Fields{{Name: "X-A", Value: "1"}})) {
				t.Fatalf("%s sees both releases", client)
			}
		}
		if got := float64(taken) * 100 / float64(total); got < float64(percent)*0.8-0.2 || got > float64(percent)*1.2+0.2 {
			t.Errorf("%d of 100: took %.2f", percent, got)
		}
	}
	six := &Canary{Release: 7, Canary: holdfast.Canary{Percent: 50}}
	if six.Selects(from(netip.MustParseAddr("2001:db8::1"), nil)) != six.Selects(from(netip.MustParseAddr("2001:db8::2"), nil)) {
		t.Error("two addresses of a /64 see two releases")
	}
}
