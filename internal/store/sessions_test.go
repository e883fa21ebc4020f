package store_test

import (
	"encoding/json"
	"testing"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestWorkerWritesIncarnationsOnlyWhileItHasOne(t *testing.T) {
	group := &holdfast.Incarnations{App: "shop", Service: "cart", ByNode: map[string]uint64{"demoted": 1}}
	for node, allowed := range map[string]bool{"demoted": true, "worker": false} {
		value, err := json.Marshal(holdfast.Incarnations{App: "shop", Service: "cart", ByNode: map[string]uint64{node: 2}})
		if err != nil {
			t.Fatal(err)
		}
		v := newWorld(t, group).view
		v.Node = node
		if _, err := v.Commit(t.Context(), nil, []store.Op{{Key: "holdfast/incarnations/shop/cart", Value: value}}); (err == nil) != allowed {
			t.Errorf("%s: %v", node, err)
		}
	}
}
