package disaster

import (
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestMayRoute(t *testing.T) {
	state, err := store.Open(t.Context(), recovery.Frozen{})
	if err != nil {
		t.Fatal(err)
	}
	snap, err := state.Snapshot().Try(time.Now(), func(tx *store.Tx) error {
		tx.Put(&holdfast.Status{ID: "web-1", Node: "worker", State: holdfast.Running, Ready: true})
		tx.Put(&holdfast.Status{ID: "web-2", Node: "member", State: holdfast.Failed})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	type peers = map[string]recovery.PeerStatus
	for name, c := range map[string]struct {
		peers peers
		want  bool
	}{
		"a worker has a replica":         {peers{"worker": {}, "member": {Applied: 10}}, true},
		"nobody responds":                {nil, false},
		"no responding node has one":     {peers{"member": {Applied: 10}}, false},
		"the cluster goes on without it": {peers{"worker": {Quorum: true}}, false},
		"a member has a newer state":     {peers{"worker": {}, "member": {Applied: 11}}, false},
	} {
		if got := mayRoute(snap, 10, c.peers); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
