package server_test

import (
	"slices"
	"testing"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/server/servertest"
)

// A halted service fails only the change that touched it.
func TestWatchRolloutComparesWithTheBaseline(t *testing.T) {
	a := servertest.Start(t)
	a.Put(t, &holdfast.App{Name: "shop"},
		&holdfast.Service{App: "shop", Name: "web", Release: 1, Rollout: holdfast.Rollout{
			To: 1, Phase: holdfast.Halted, Reason: "exited with code 3", Started: servertest.Epoch,
		}},
		&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: web("web:1", 1)})
	v, err := a.Client.App(t.Context(), "shop")
	check(t, err)
	for name, tt := range map[string]struct {
		before []api.ServiceBaseline
		want   []api.RolloutFailure
	}{
		"new":       {nil, []api.RolloutFailure{{Service: "web", Message: "service web failed: exited with code 3"}}},
		"unchanged": {v.Baseline(), nil},
	} {
		var got api.RolloutStatus
		for got, err = range a.Client.WatchRollout(t.Context(), "shop", api.RolloutRequest{Before: tt.before}) {
			break
		}
		check(t, err)
		if !got.Done || !slices.Equal(got.Failures, tt.want) {
			t.Errorf("%s: done %v, failures %+v; want %+v", name, got.Done, got.Failures, tt.want)
		}
	}
}
