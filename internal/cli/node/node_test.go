package node

import (
	"net/netip"
	"testing"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestNodeAddress(t *testing.T) {
	for address, want := range map[string]string{"10.0.0.1": "10.0.0.1:7443", "2001:db8::1": "[2001:db8::1]:7443"} {
		if got := nodeAddress(api.NodeView{Node: holdfast.Node{Address: netip.MustParseAddr(address), Port: 7443}}); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
