package server_test

import (
	"errors"
	"testing"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// The test agent has no leader to serve a request, so this repeats one that has been served.
func callFleets(t *testing.T, a *servertest.Agent, c *api.Client) {
	t.Helper()
	a.Put(t, &holdfast.Node{ID: "edge", Name: "edge", Gateway: true, HTTPS: ":8443", Labels: map[string]string{holdfast.PublicAddressLabel: "edge.example"}},
		&holdfast.Release{App: "game", Service: "room", Number: 1, Spec: holdfast.Spec{
			Ports:  []holdfast.Port{{First: 7000, Last: 7009, PerReplica: true, Protocol: "udp"}},
			Routes: []holdfast.Route{{Host: "play.example", PathPrefix: "/rooms/", TLS: &holdfast.TLS{}}},
		}},
		&holdfast.Allocation{App: "game", ID: "m1", Service: "room", State: holdfast.AllocationActive, Slot: 3, Release: 1})
	server, err := c.Allocate(t.Context(), "game", "m1", holdfast.AllocationRequest{})
	check(t, err)
	if server.Address != "edge.example" || server.Ports[0].Port != 7002 || server.URL != "wss://play.example:8443/rooms/3" {
		t.Errorf("allocate returns %+v", server)
	}
	changes, err := c.ReleaseAllocation(t.Context(), "game", "m1")
	check(t, err)
	wantChanges(t, changes, "release server 3 of fleet room from allocation m1: requested")
	for id, want := range map[string]error{"m1": holdfast.ErrConflict, "m2": holdfast.ErrNotFound, "auto-1": holdfast.ErrInvalid, "a/b": holdfast.ErrInvalid} {
		if _, err := c.Allocate(t.Context(), "game", id, holdfast.AllocationRequest{}); !errors.Is(err, want) {
			t.Errorf("allocate %s: %v, want %v", id, err, want)
		}
	}
}
