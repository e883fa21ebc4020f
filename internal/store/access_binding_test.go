package store_test

import (
	"encoding/json"
	"testing"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
)

func TestANodeReportsOnItsOwnVolumesOnly(t *testing.T) {
	v := viewOf("n2", mem.New())
	v.Snapshot = func() *store.Snapshot {
		return store.NewSnapshot(1, &holdfast.VolumeBinding{Volume: "own", Node: "n2"}, &holdfast.VolumeBinding{Volume: "other", Node: "n1"})
	}
	for h, want := range map[holdfast.VolumeBinding]bool{
		{Volume: "own", Node: "n2", ID: "x", Missing: true}:      true,
		{Volume: "own", Node: "n2", Device: "/d", DeviceID: "x"}: true,
		{Volume: "own", Node: "n2", PerNode: true}:               false,
		{Volume: "own", Node: "n1"}:                              false,
		{Volume: "own", Node: "n2", Epoch: 1}:                    false,
		{Volume: "other", Node: "n1", Missing: true}:             false,
		{Volume: "other", Node: "n2"}:                            false,
	} {
		value, err := json.Marshal(h)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := v.Commit(t.Context(), nil, []store.Op{{Key: "holdfast/bindings/" + h.Volume, Value: value}}); (err == nil) != want {
			t.Errorf("%+v: %v", h, err)
		}
	}
}
