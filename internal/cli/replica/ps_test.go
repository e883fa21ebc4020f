package replica

import (
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestPsShowsVMs(t *testing.T) {
	for want, r := range map[string]api.ReplicaView{
		"NODE n1":      {},
		"VM vm":        {Isolation: holdfast.IsolationVM},
		"VM emulation": {Isolation: holdfast.IsolationVM, Accelerator: holdfast.Emulation},
	} {
		var plain output.Style
		r.Node = "n1"
		views := []api.AppView{{Services: []api.ServiceView{{Replicas: []api.ReplicaView{r}}, {}}}}
		rows := psTable(plain, time.Time{}, strings.NewReplacer(), views, false).Rows
		if i := len(rows[0]) - 2; rows[0][i]+" "+rows[1][i] != want {
			t.Errorf("want %q before the ports: %q", want, rows)
		}
	}
}

func TestAServiceWithoutASpecIsUnknown(t *testing.T) {
	if state := serviceState(time.Time{}, &api.ServiceView{}); state != "unknown" {
		t.Errorf("a service without a spec is %q", state)
	}
	if state := serviceState(time.Time{}, &api.ServiceView{Mode: holdfast.Replicated}); state != "scaled-to-0" {
		t.Errorf("a service that wants no replicas is %q", state)
	}
}
