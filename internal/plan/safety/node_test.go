package safety_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/plan/safety"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// database is a cluster whose service web has its primary on node a, and the given standbys.
func database(standbys ...string) *store.Snapshot {
	return cluster(holdfast.Stateful, data, 4, 3, 1+len(standbys),
		&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{
			Name: "web", Kind: holdfast.Stateful, Mode: holdfast.Replicated, Replicas: 3, Mounts: data, Database: &holdfast.DatabaseSpec{},
		}},
		&holdfast.Database{App: "shop", Service: "web", Volume: "data", Primary: "a", Open: true, Protected: len(standbys) > 0, Voters: standbys})
}

func TestOfNode(t *testing.T) {
	onA := &holdfast.VolumeBinding{Volume: "data", Node: "a"}
	atRisk := database("b", "c")
	atRisk.DatabaseOf("shop", "web").Risk = "replay is stuck"
	partitioned := database("b", "c")
	partitioned.NodeStatus("b").Unreachable = []string{"c"}
	for _, tt := range []struct {
		name        string
		snap        *store.Snapshot
		node        string
		losesQuorum bool
		want        string // in the outcome of losing it for good; "" if the service is not affected
	}{
		{"one of three replicas", cluster(holdfast.Stateless, nil, 3, 3, 3), "b", false, "safe=true nothing; not at all"},
		{"no replica there", cluster(holdfast.Stateless, nil, 3, 3, 1), "b", false, ""},
		{"the volume's node", cluster(holdfast.Stateful, data, 3, 3, 1, onA), "a", false, "safe=false everything in data"},
		{"not the volume's node", cluster(holdfast.Stateful, data, 3, 3, 1, onA), "b", false, ""},
		{"the volume of a service that is down", cluster(holdfast.Stateful, data, 3, 3, 0, onA), "a", false, "safe=false everything in data"},
		{"an unready replica", cluster(holdfast.Stateful, nil, 3, 3, 2, &holdfast.Status{ID: "shop-web-2", State: holdfast.Running}), "b", false, "its in-memory state"},
		{"the anonymous volume of a stopped replica", cluster(holdfast.Stateful, []holdfast.Mount{{Type: "volume", Target: "/data"}}, 3, 3, 0,
			&holdfast.Replica{ID: "shop-web-1", App: "shop", Service: "web", Node: "b", Lineage: "shop-web-1"},
			&holdfast.Status{ID: "shop-web-1", State: holdfast.Stopped}), "b", false, "safe=false everything in"},
		{"the worker of two nodes", cluster(holdfast.Stateless, nil, 2, 1, 2), "b", false, "replicas on other nodes serve requests"},
		{"the member of two nodes", cluster(holdfast.Stateless, nil, 2, 1, 2), "a", true, "nothing is replaced"},
		{"fenced elsewhere", cluster(holdfast.Stateful, nil, 2, 2, 1), "b", true, "its replicas are fenced"},
		{"the primary", database("b", "c"), "a", false, "safe=true no committed transaction; for 2s"},
		{"the primary of standbys at risk", atRisk, "a", false, "safe=false no committed transaction; until the primary is back: replay is stuck"},
		{"the only member that reaches both others", partitioned, "a", true, "safe=false"},
		{"one end of a broken path", partitioned, "b", false, "safe=true"},
		{"one of two standbys", database("b", "c"), "b", false, "safe=true no committed transaction; not at all"},
		{"the only standby", database("b"), "b", false, "safe=false no committed transaction; until another standby"},
		{"a primary without standbys", database(), "a", false, "safe=false everything in data"},
		{"no member of the database", database("b", "c"), "d", false, ""},
	} {
		impacts, losesQuorum := safety.OfNode(tt.snap, tt.node)
		got := ""
		for _, i := range impacts {
			got += fmt.Sprintf("safe=%t %s; %s", i.Lost.Safe, i.Lost.Lost, i.Lost.Until)
		}
		if losesQuorum != tt.losesQuorum || !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: loses quorum: %t, %q; want %t, %q", tt.name, losesQuorum, got, tt.losesQuorum, tt.want)
		}
	}
}

func TestAReplicaMustFitElsewhere(t *testing.T) {
	for spare, safe := range map[int64]bool{1 << 30: false, 8 << 30: true} {
		spec := holdfast.Spec{Name: "web", Kind: holdfast.Stateless, Mode: holdfast.Replicated, Replicas: 1}
		spec.Resources.ReservedMemBytes = 4 << 30
		snap := cluster(holdfast.Stateless, nil, 3, 3, 1, &holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: spec},
			&holdfast.Node{ID: "b", MemBytes: spare}, &holdfast.Node{ID: "c", MemBytes: 1 << 30})
		impacts, _ := safety.OfNode(snap, "a")
		if worst := outcome(snap, api.FaultNodeDown); impacts[0].Down != worst || worst.Safe != safe {
			t.Errorf("with %d bytes to spare: %+v and %+v", spare, impacts[0].Down, worst)
		}
	}
}
