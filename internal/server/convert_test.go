package server

import (
	"bytes"
	"encoding/json"
	"reflect"
	"testing"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/safety"
	"github.com/holdfast/holdfast/pkg/api"
)

// TestConversionsKeepTheJSON fails when an internal type gains a field that its wire type or its conversion lacks.
func TestConversionsKeepTheJSON(t *testing.T) {
	var report safety.Report
	var placement plan.PlacementReport
	fill(reflect.ValueOf(&report).Elem())
	fill(reflect.ValueOf(&placement).Elem())
	wire := placementReport(&placement)
	wire.Unused[0].Summary, wire.Slots[0].Nodes[0].Summary = "", "" // exists only on the wire
	for _, pair := range [][2]any{{report, safetyReport(&report)}, {placement, wire}} {
		want, _ := json.Marshal(pair[0])
		got, _ := json.Marshal(pair[1])
		if got = bytes.ReplaceAll(got, []byte(`,"summary":""`), nil); !bytes.Equal(got, want) {
			t.Errorf("%T converts to\n%s\nwant\n%s", pair[0], got, want)
		}
	}
	for fault, wire := range map[safety.Fault]api.Fault{
		safety.ReplicaDies: api.FaultReplicaDies, safety.AgentRestarts: api.FaultAgentRestarts, safety.AgentDown: api.FaultAgentDown,
		safety.NodeDown: api.FaultNodeDown, safety.NodeLost: api.FaultNodeLost, safety.QuorumLost: api.FaultQuorumLost,
		safety.PowerCut: api.FaultPowerCut,
	} {
		if api.Fault(fault) != wire {
			t.Errorf("fault %q is %q on the wire", fault, wire)
		}
	}
}

// fill sets everything in v to a non-zero value.
func fill(v reflect.Value) {
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			fill(v.Field(i))
		}
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case reflect.String:
		v.SetString("x")
	case reflect.Bool:
		v.SetBool(true)
	default:
		v.SetInt(1)
	}
}
