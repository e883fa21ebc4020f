package plan

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Preview returns the actions of a request, followed by those that the leader would take
// immediately afterwards: which replicas start and stop first, and where. Later actions depend on
// how the replicas behave.
func Preview(snap *store.Snapshot, request []Action, now time.Time, random *rand.Rand) ([]Action, error) {
	if !Changes(request) {
		return request, nil
	}
	after, err := snap.Try(now, func(tx *store.Tx) error {
		Apply(tx, request)
		return nil
	})
	if err != nil {
		return nil, err
	}
	out := append([]Action(nil), request...)
	following, _ := Plan(after, now, random)
	for _, a := range following {
		if !a.Quiet {
			out = append(out, a)
		}
	}
	return out, nil
}

// Disrupted returns the sorted keys of the services whose replicas the actions stop, immediately or
// in a rollout. It omits services that are being removed.
func Disrupted(actions []Action) []string {
	ends, goes := map[string]bool{}, map[string]bool{}
	for _, a := range actions {
		key := store.ServiceKey(a.App, a.Service)
		for _, v := range a.puts {
			switch v := v.(type) {
			case *holdfast.Replica:
				ends[key] = ends[key] || v.Desired == holdfast.Stop
			case *holdfast.Service:
				ends[key], goes[key] = ends[key] || inProgress(&v.Rollout), v.Removing
			}
		}
	}
	return slices.DeleteFunc(sortedKeys(ends), func(key string) bool { return !ends[key] || goes[key] })
}
