package app

import (
	"testing"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestAnAppOnADeadNodeIsUnknown(t *testing.T) {
	onDeadNode := api.ReplicaView{Status: holdfast.Status{State: holdfast.Unknown}}
	app := api.AppView{Services: []api.ServiceView{{Replicas: []api.ReplicaView{onDeadNode}}}}
	if status, listed := appStatus(app, false); status != "unknown(1)" || !listed {
		t.Errorf("an app on a dead node is %q, listed: %t", status, listed)
	}
}
