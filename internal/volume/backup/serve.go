package backup

import (
	"net/http"
	"slices"
	"time"

	policy "github.com/holdfast/holdfast/internal/plan/backup"
)

// Handler serves snapshots, but only to the nodes that should hold copies, and volumes to the nodes that they move to. node returns the ID of
// the requesting node.
func (k *Manager) Handler(node func(*http.Request) string) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+Path+"/{volume}/{snapshot}", func(w http.ResponseWriter, r *http.Request) {
		k.send(w, r, node(r))
	})
	mux.HandleFunc("POST "+Path+"/{volume}/precopy", func(w http.ResponseWriter, r *http.Request) { k.sendPass(w, r, node(r), false) })
	mux.HandleFunc("POST "+Path+"/{volume}/finish", func(w http.ResponseWriter, r *http.Request) { k.sendPass(w, r, node(r), true) })
	return mux
}

func (k *Manager) send(w http.ResponseWriter, r *http.Request, node string) {
	name, id := r.PathValue("volume"), r.PathValue("snapshot")
	if !k.isHolder(name, node) {
		k.Log.Warn("refused a snapshot", "peer", node, "volume", name)
		http.Error(w, "the requesting node is not assigned a copy of this volume", http.StatusForbidden)
		return
	}
	var base time.Time
	if text := r.URL.Query().Get(baseInQuery); text != "" {
		var err error
		if base, err = time.Parse(time.RFC3339Nano, text); err != nil {
			http.Error(w, "base is not a valid time", http.StatusBadRequest)
			return
		}
	}
	defer k.beginSending(name, id)()
	if !k.Volumes.HasSnapshot(name, id) {
		http.Error(w, "no such snapshot", http.StatusNotFound)
		return
	}
	if err := k.Volumes.Send(r.Context(), name, id, base, w); err != nil {
		k.Log.Warn("send a snapshot", "peer", node, "volume", name, "err", err)
		panic(http.ErrAbortHandler) // so that the truncated response does not look complete
	}
}

func (k *Manager) isHolder(name, node string) bool {
	snap := k.State.Snapshot()
	for _, d := range policy.Jobs(snap) {
		if d.Volume.Name == name && slices.Contains(policy.Holders(snap, d), node) {
			return true
		}
	}
	return false
}

// beginSending protects a snapshot from deletion until end is called.
func (k *Manager) beginSending(name, id string) (end func()) {
	key := name + "@" + id
	k.mu.Lock()
	defer k.mu.Unlock()
	k.sending[key]++
	return func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		if k.sending[key]--; k.sending[key] == 0 {
			delete(k.sending, key)
		}
	}
}

func (k *Manager) isSending(name, id string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.sending[name+"@"+id] > 0
}
