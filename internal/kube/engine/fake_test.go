package engine

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
)

// fakeCluster is a Kubernetes API server that has claims and a default storage class, and records all writes.
type fakeCluster struct {
	mu     sync.Mutex
	claims []client.Metadata
	writes []string
}

// fakeApp returns the loop of app shop, which does not run. The state has the given records.
func fakeApp(t *testing.T, claims []client.Metadata, records ...any) (*app, *fakeCluster) {
	t.Helper()
	cluster := &fakeCluster{claims: slices.Clone(claims)}
	server := httptest.NewServer(cluster)
	t.Cleanup(server.Close)
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	text := fmt.Sprintf(`{"clusters": [{"name": "c", "cluster": {"server": %q}}], "contexts": [{"name": "c", "context": {"cluster": "c"}}]}`, server.URL)
	if err := os.WriteFile(kubeconfig, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := client.Open(kubeconfig, "c")
	if err != nil {
		t.Fatal(err)
	}
	state, err := store.Open(t.Context(), mem.New())
	if err != nil {
		t.Fatal(err)
	}
	err = state.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
		for _, record := range records {
			tx.Put(record)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	e := New(Config{Settings: render.Settings{Namespace: "holdfast"}, Client: c, State: state, Log: slog.New(slog.DiscardHandler)})
	return newApp(&leader{Engine: e}, "shop"), cluster
}

// claimOf returns a claim that Holdfast created for a volume of app shop. Its UID is its name.
func claimOf(name, volume, node string) client.Metadata {
	return client.Metadata{
		TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: claimKind},
		ObjectMeta: metav1.ObjectMeta{
			Name: name, Namespace: "shop", UID: types.UID(name), Labels: map[string]string{render.OwnerLabel: "holdfast"},
			Annotations: map[string]string{render.AppAnnotation: "shop", render.VolumeAnnotation: volume, render.NodeAnnotation: node},
		},
	}
}

// written returns the writes so far, sorted, as in "DELETE secrets/key, POST persistentvolumeclaims".
func (c *fakeCluster) written() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return strings.Join(slices.Sorted(slices.Values(c.writes)), ", ")
}

func (c *fakeCluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, resource, _ := strings.Cut(r.URL.Path, "/namespaces/shop/")
	named := func(claim client.Metadata) bool { return resource == "persistentvolumeclaims/"+claim.Name }
	var reply any = metav1.Status{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Status"}, Status: metav1.StatusSuccess}
	switch i := slices.IndexFunc(c.claims, named); {
	case r.Method != http.MethodGet:
		c.writes = append(c.writes, r.Method+" "+resource)
		if r.Method == http.MethodDelete {
			c.claims = slices.DeleteFunc(c.claims, named)
		}
	case path.Base(r.URL.Path) == "storageclasses":
		class := client.Metadata{ObjectMeta: metav1.ObjectMeta{Annotations: map[string]string{"storageclass.kubernetes.io/is-default-class": "true"}}}
		reply = client.Fields{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClassList", "items": []client.Metadata{class}}
	case resource == "persistentvolumeclaims":
		reply = client.Fields{"apiVersion": "v1", "kind": claimKind + "List", "items": c.claims}
	case path.Base(r.URL.Path) == "persistentvolumeclaims": // of another namespace
		reply = client.Fields{"apiVersion": "v1", "kind": claimKind + "List"}
	case i >= 0:
		reply = c.claims[i]
	default:
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(reply) // the client reports a broken reply
}
