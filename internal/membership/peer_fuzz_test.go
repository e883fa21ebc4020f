package membership

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// FuzzWorkerRequests checks that no request gets a worker the CA's key or a member's certificate,
// or confirms a phase for another node.
func FuzzWorkerRequests(f *testing.F) {
	check := func(err error) {
		if err != nil {
			f.Fatal(err)
		}
	}
	b := &Membership{cfg: Config{Log: slog.New(slog.DiscardHandler)}, id: "self", dir: f.TempDir()}
	var err error
	b.creds, err = b.bootstrap()
	check(err)
	state, err := store.Open(f.Context(), mem.New())
	check(err)
	b.state.Store(state)
	b.setBackend(&encryptedBackend{})
	r, err := b.NewCA()
	check(err)
	r.Phase = holdfast.RotationTrust
	check(state.Update(f.Context(), func(_ *store.Snapshot, tx *store.Tx) error { tx.Put(new(r)); return nil }))
	key, err := cluster.NewKey()
	check(err)
	csr, err := cluster.Request(key)
	check(err)
	r.Done = []string{"self"}
	for _, seed := range []any{r, renewal{Request: csr}, nil, "text"} {
		body, err := json.Marshal(seed)
		check(err)
		f.Add(body)
	}
	worker := cluster.Identity{Cluster: b.creds.Identity().Cluster, Kind: cluster.NodeKind, ID: "worker"}
	f.Fuzz(func(t *testing.T, body []byte) {
		for path, serve := range map[string]func(http.ResponseWriter, *http.Request, cluster.Identity){
			rotationKeyPath: b.serveRotation, rotationDonePath: b.serveRotation, renewPath: b.serveRenewal, memberPath: b.serveMember,
		} {
			w := httptest.NewRecorder()
			serve(w, httptest.NewRequest(http.MethodPost, path, bytes.NewReader(body)), worker)
			if w.Code == http.StatusOK && (path == rotationKeyPath || path == memberPath) {
				t.Errorf("%s answers a worker", path)
			}
			if creds, err := cluster.NewCredentials(b.creds.Root(), w.Body.Bytes(), key); err == nil && creds.Member() {
				t.Errorf("%s gives a worker a member's certificate", path)
			}
		}
		for _, node := range state.Snapshot().Rotation().Done {
			if node != worker.ID {
				t.Errorf("a worker has confirmed the phase for %s", node)
			}
		}
	})
}
