package plan

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// keyspaces creates a keyspace for each service that needs one and has none.
func (dp *deployer) keyspaces() {
	hosts := dp.snap.SessionHosts()
	for i := range dp.d.Services {
		spec := &dp.d.Services[i]
		_, there := dp.snap.Keyspaces.Get(store.ServiceKey(dp.d.Name, spec.Name))
		key := dp.d.SessionKeys[spec.Name]
		if of := spec.Sessions.GuestOf(); of != "" {
			if there && dp.snap.SessionsOf(store.ServiceKey(dp.d.Name, spec.Name)).GuestOf() == "" {
				dp.add(Action{
					App: dp.d.Name, Service: spec.Name, Note: true, Text: "keep the former keyspace of service " + spec.Name,
					Reason: "it now uses that of " + of + "; its keys are not moved there",
				})
			}
			continue
		}
		if there || spec.OneOff != nil || !spec.Sessions.NeedSecret() || key == "" || len(hosts) == 0 {
			continue
		}
		sum := sha256.Sum256([]byte(key))
		text := "create a keyspace for the sessions of service " + spec.Name
		inMemory := spec.Sessions.InStore() && spec.Sessions.InMemory
		switch {
		case inMemory && len(hosts) == 1:
			text += ", in the memory of one node: all of them are lost when its session store restarts, including on every upgrade"
		case inMemory:
			text += fmt.Sprintf(", in the memory of %d nodes", len(hosts))
		}
		dp.add(Action{
			App: dp.d.Name, Service: spec.Name, Text: text, Reason: "it has none",
			puts: []any{&holdfast.Keyspace{
				App: dp.d.Name, Service: spec.Name, ID: hex.EncodeToString(sum[:8]), Password: key, InMemory: inMemory,
				Created: dp.now,
			}},
		})
	}
}

// checkGuests refuses a deployment that would leave a service without the keyspace that it uses.
// Either of the two services may be missing from d.
func checkGuests(snap *store.Snapshot, d *holdfast.Deployment) error {
	after := map[string]*holdfast.Sessions{}
	for key, s := range snap.Services.All(d.Name + "/") {
		if removed := s.Removing || d.RemoveOrphans && d.Orphan(s.Name); !removed {
			after[s.Name] = snap.SessionsOf(key)
		}
	}
	for i := range d.Services {
		after[d.Services[i].Name] = d.Services[i].Sessions
	}
	for _, name := range slices.Sorted(maps.Keys(after)) {
		of := after[name].GuestOf()
		if s := after[of]; of != "" && (!s.InStore() || s.Mode != holdfast.SharedSessions || s.Keyspace != "") {
			return holdfast.Errorf(holdfast.ErrInvalid, "service %s uses the keyspace of %s: deploy %[2]s with sessions: shared, or change or remove %[1]s", name, of)
		}
	}
	return nil
}

// runningGuest returns a service with a replica that still uses the keyspace of w's service, or "".
func (w *serviceReconciler) runningGuest() string {
	for key, other := range w.snap.Services.All(w.svc.App + "/") {
		for _, r := range w.replicas[key] {
			if rel := w.release(other, r.Release); rel != nil && !r.ended() && rel.Spec.Sessions.GuestOf() == w.svc.Name {
				return other.Name
			}
		}
	}
	return ""
}
