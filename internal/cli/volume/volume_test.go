package volume

import (
	"fmt"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestReplicatedVolumeIsDescribed(t *testing.T) {
	snap := store.NewSnapshot(1,
		&holdfast.VolumeBinding{Volume: "v", Node: "a", Replicated: true}, &holdfast.NodeStatus{Node: "c", Liveness: holdfast.Dead},
		&holdfast.ReplicatedVolume{Database: holdfast.Database{Volume: "v", Primary: "a", Open: true, Members: []holdfast.DatabaseMember{{Node: "a"}, {Node: "b"}, {Node: "c"}}}},
		&holdfast.VolumeCopy{Volume: "v", Node: "a", MemberStatus: holdfast.MemberStatus{State: holdfast.MemberPrimary, Lag: map[string]int64{"b": 5}}},
		&holdfast.VolumeCopy{Volume: "v", Node: "b", MemberStatus: holdfast.MemberStatus{State: holdfast.MemberCatchingUp, Warning: "corrupt blocks"}},
		&holdfast.VolumeCopy{Volume: "v", Node: "c", MemberStatus: holdfast.MemberStatus{State: holdfast.MemberStandby}})
	v := api.VolumeInfo{Name: "v", Replication: server.ViewReplication(snap, "v"), Move: &holdfast.Move{Kind: holdfast.MoveToLocal, Volumes: []string{"v"}}}
	got := fmt.Sprint(replicationRow(v.Name, v.Replication), volumeNotes([]api.VolumeInfo{v}))
	for _, want := range []string{"a primary, b catching-up (" + output.Size(5) + " left), c down", "no: writes are on one node only", "corrupt blocks", "converting to a local volume"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in %s", want, got)
		}
	}
}
