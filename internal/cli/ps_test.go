package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestPsShowsVMs(t *testing.T) {
	for want, r := range map[string]api.ReplicaView{
		"NODE n1":      {},
		"VM vm":        {Isolation: holdfast.IsolationVM},
		"VM emulation": {Isolation: holdfast.IsolationVM, Accelerator: holdfast.Emulation},
	} {
		var plain style
		r.Node = "n1"
		views := []api.AppView{{Services: []api.ServiceView{{Replicas: []api.ReplicaView{r}}, {}}}}
		rows := psTable(plain, time.Time{}, strings.NewReplacer(), views, false).rows
		if i := len(rows[0]) - 2; rows[0][i]+" "+rows[1][i] != want {
			t.Errorf("want %q before the ports: %q", want, rows)
		}
	}
}
