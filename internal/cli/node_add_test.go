package cli

import (
	"strings"
	"testing"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestNodeAddRejectsBadInputBeforeConnecting(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // no ssh
	for line, want := range map[string]string{
		"":                            "needs a machine",
		"a a":                         "given twice",
		"x=-oProxyCommand=evil":       "want [NAME=][USER@]HOST",
		"a/b=host":                    "a node name has",
		"a --role boss":               "want member or worker",
		"a -- --nonsense":             "unknown flag: --nonsense",
		"a -- b":                      `"b" is not a flag`,
		"a -- --token x":              "creates the join tokens itself",
		"a -- --data here":            "absolute paths",
		"a -- --node x":               "NAME=HOST",
		"a -- --listen off":           "need the cluster port",
		"a b -- --advertise 10.0.0.1": "applies to one machine",
	} {
		got := newRig(t).run(append([]string{"node", "add"}, strings.Fields(line)...)...)
		if got.code != exitUsage || !strings.Contains(got.errout, want) {
			t.Errorf("node add %s: exit code %d: %s", line, got.code, got.errout)
		}
	}
}

func TestSettled(t *testing.T) {
	// One letter per node: m is a member, w a worker, p a pinned worker and d a dead worker.
	status := map[rune]holdfast.NodeStatus{
		'm': {Role: holdfast.RoleMember}, 'w': {Role: holdfast.RoleWorker},
		'p': {Role: holdfast.RoleWorker, Pinned: true}, 'd': {Role: holdfast.RoleWorker, Liveness: holdfast.Dead},
	}
	for _, tt := range []struct {
		nodes  string
		voters int
		added  string // the node's ID is its index
		want   bool
	}{
		{"m", 1, "0", true},
		{"m", 1, "1", false},
		{"mw", 1, "1", true},
		{"mww", 1, "2", false},
		{"mmm", 2, "2", false},
		{"mmm", 3, "2", true},
		{"mmmw", 3, "3", true},
		{"mwp", 1, "2", true},
		{"mdw", 1, "2", true},
		{"mwd", 1, "2", false},
	} {
		v := api.ClusterView{ClusterInfo: api.ClusterInfo{Voters: tt.voters}}
		for i, kind := range tt.nodes {
			v.Nodes = append(v.Nodes, api.NodeView{Node: holdfast.Node{ID: string(rune('0' + i)), Members: 3}, Status: status[kind]})
		}
		if got := settled(v, []string{tt.added}); got != tt.want {
			t.Errorf("%+v: got %t", tt, got)
		}
	}
}

func TestMachinesWithOneHostNameGetNumbers(t *testing.T) {
	var nodes []api.NodeView
	for _, want := range []string{"debian", "debian-2", "debian-3"} {
		got := freeName("debian", nodes)
		if got != want {
			t.Fatalf("got %s, want %s", got, want)
		}
		nodes = append(nodes, api.NodeView{Node: holdfast.Node{Name: got}})
	}
}
