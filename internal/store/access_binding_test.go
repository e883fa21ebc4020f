package store_test

import (
	"encoding/json"
	"testing"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestANodeReportsOnItsOwnVolumesOnly(t *testing.T) {
	v := newWorld(t, &holdfast.VolumeBinding{Volume: "own", Node: "n2"}, &holdfast.VolumeBinding{Volume: "other", Node: "n1"}).view
	v.Node = "n2"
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

func TestANodeOnlyReportsOnMovesToItself(t *testing.T) {
	own, other := holdfast.Move{ID: "own", From: "n1", To: "n2", Phase: holdfast.MoveCopying}, holdfast.Move{ID: "other", From: "n2", To: "n3", Phase: holdfast.MoveCopying}
	v := newWorld(t, &own, &other).view
	v.Node = "n2"
	for name, c := range map[string]struct {
		move   holdfast.Move
		change func(*holdfast.Move)
		want   bool
	}{
		"a report":           {own, func(m *holdfast.Move) { m.Report.Copied = true }, true},
		"another's report":   {other, func(m *holdfast.Move) { m.Report.Copied = true }, false},
		"another volume":     {own, func(m *holdfast.Move) { m.Volumes = []string{"secrets"} }, false},
		"the next phase":     {own, func(m *holdfast.Move) { m.Phase = holdfast.MoveDone }, false},
		"a new move":         {own, func(m *holdfast.Move) { m.ID = "new" }, false},
		"itself as receiver": {other, func(m *holdfast.Move) { m.To = "n2" }, false},
	} {
		c.change(&c.move)
		value, err := json.Marshal(c.move)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := v.Commit(t.Context(), nil, []store.Op{{Key: "holdfast/moves/" + c.move.ID, Value: value}}); (err == nil) != c.want {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestANodeOnlyReportsOnItsCopiesOfReplicatedVolumes(t *testing.T) {
	on := func(volume, node string) *holdfast.ReplicatedVolume {
		return &holdfast.ReplicatedVolume{Database: holdfast.Database{Volume: volume, ID: "id", Members: []holdfast.DatabaseMember{{Node: "n1"}, {Node: node}}}}
	}
	v := newWorld(t, on("own", "n2"), on("other", "n3"), &holdfast.VolumeBinding{Volume: "own", Node: "n2", Replicated: true}).view
	v.Node = "n2"
	for key, record := range map[string]any{
		"volumecopies/own/id/n2":     holdfast.VolumeCopy{Volume: "own", ID: "id", Node: "n2"},
		"volumecopies/own/id/n1":     holdfast.VolumeCopy{Volume: "own", ID: "id", Node: "n1"},
		"volumecopies/other/id/n2":   holdfast.VolumeCopy{Volume: "other", ID: "id", Node: "n2"},
		"replicatedvolumes/other/id": on("other", "n2"),
		"bindings/own":               nil,
	} {
		op := store.Op{Key: "holdfast/" + key}
		if record != nil {
			op.Value, _ = json.Marshal(record)
		}
		if _, err := v.Commit(t.Context(), nil, []store.Op{op}); (err == nil) != (key == "volumecopies/own/id/n2") {
			t.Errorf("%s: %v", key, err)
		}
	}
}
