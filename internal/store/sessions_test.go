package store_test

import (
	"encoding/json"
	"testing"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
)

func TestWorkerWritesIncarnationsOnlyWhileItHasOne(t *testing.T) {
	snap := store.NewSnapshot(1, &holdfast.Incarnations{App: "shop", Service: "cart", ByNode: map[string]uint64{"demoted": 1}})
	for node, allowed := range map[string]bool{"demoted": true, "worker": false} {
		value, err := json.Marshal(holdfast.Incarnations{App: "shop", Service: "cart", ByNode: map[string]uint64{node: 2}})
		if err != nil {
			t.Fatal(err)
		}
		v := viewOf(node, mem.New())
		v.Snapshot = func() *store.Snapshot { return snap }
		if _, err := v.Commit(t.Context(), nil, []store.Op{{Key: "holdfast/incarnations/shop/cart", Value: value}}); (err == nil) != allowed {
			t.Errorf("%s: %v", node, err)
		}
	}
}
