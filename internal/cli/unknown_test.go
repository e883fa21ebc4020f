package cli

import (
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestUnknownStatesAreShownAsUnknown(t *testing.T) {
	onDeadNode := api.ReplicaView{Status: holdfast.Status{State: holdfast.Unknown}}
	app := api.AppView{Services: []api.ServiceView{{Replicas: []api.ReplicaView{onDeadNode}}}}
	if status, listed := appStatus(app, false); status != "unknown(1)" || !listed {
		t.Errorf("an app on a dead node is %q, listed: %t", status, listed)
	}
	if state := serviceState(time.Time{}, &api.ServiceView{}); state != "unknown" {
		t.Errorf("a service without a spec is %q", state)
	}
	if state := serviceState(time.Time{}, &api.ServiceView{Mode: holdfast.Replicated}); state != "scaled-to-0" {
		t.Errorf("a service that wants no replicas is %q", state)
	}
}
