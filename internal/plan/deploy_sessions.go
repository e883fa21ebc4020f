package plan

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
)

// keyspaces creates a keyspace for each service that needs one and has none.
func (dp *deployer) keyspaces() {
	hosts := dp.snap.SessionHosts()
	for i := range dp.d.Services {
		spec := &dp.d.Services[i]
		_, there := dp.snap.Keyspaces.Get(store.ServiceKey(dp.d.Name, spec.Name))
		key := dp.d.SessionKeys[spec.Name]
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
