package cli

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// okJSON runs a command with --json, and decodes its output into v. The output must be one document.
func (r *rig) okJSON(v any, args ...string) {
	r.t.Helper()
	out := r.ok(append(args, "--json")...)
	if err := json.Unmarshal([]byte(out), v); err != nil {
		r.t.Errorf("holdfast %s --json: %v\n%s", strings.Join(args, " "), err, out)
	}
}

func TestNodeChangesPrintJSON(t *testing.T) {
	r := newRig(t)
	r.agent.Put(t, &holdfast.Node{ID: "n2", Name: "two"}, &holdfast.Node{ID: "n3", Name: "three"})
	for _, tt := range []struct {
		command string
		changed func(holdfast.NodeStatus) bool
	}{
		{"drain", func(st holdfast.NodeStatus) bool { return st.Drained }},
		{"undrain", func(st holdfast.NodeStatus) bool { return !st.Drained }},
		{"drain --detach", func(st holdfast.NodeStatus) bool { return st.Drained }},
		{"promote", func(st holdfast.NodeStatus) bool { return st.Role == holdfast.RoleMember }},
		{"demote", func(st holdfast.NodeStatus) bool { return st.Role == holdfast.RoleWorker }},
	} {
		var nodes []api.NodeView
		r.okJSON(&nodes, strings.Fields("node "+tt.command+" two three")...)
		if len(nodes) != 2 || !tt.changed(nodes[0].Status) || !tt.changed(nodes[1].Status) {
			t.Errorf("%s printed %+v", tt.command, nodes)
		}
	}
	var node api.NodeView
	if r.okJSON(&node, "node", "label", "two", "disk=ssd"); node.Status.Labels["disk"] != "ssd" {
		t.Errorf("label printed %+v", node)
	}
	for _, tt := range [][2]string{{"undrain", "two: alive, worker\n"}, {"drain", "two: alive, drained, worker\n"}} {
		if out := r.ok("node", tt[0], "two"); out != tt[1] {
			t.Errorf("without --json, %s printed %q", tt[0], out)
		}
	}
}
