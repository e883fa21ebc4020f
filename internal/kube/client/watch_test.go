package client

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"k8s.io/client-go/rest"
)

// The first page alone would make the other pods look deleted.
func TestACacheHoldsAllPagesOrNone(t *testing.T) {
	var expired atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		const page = `{"apiVersion": "v1", "kind": "PodList", "metadata": {"resourceVersion": "7", "continue": %q}, "items": [{"metadata": {"name": %q, "uid": "u"}}]}`
		w.Header().Set("Content-Type", "application/json")
		switch query := r.URL.Query(); {
		case query.Has("watch"):
			<-r.Context().Done()
		case !query.Has("continue"):
			fmt.Fprintf(w, page, "next", "a")
		case !expired.Swap(true):
			w.WriteHeader(http.StatusGone)
			fmt.Fprint(w, `{"apiVersion": "v1", "kind": "Status", "status": "Failure", "reason": "Expired", "code": 410}`)
		default:
			fmt.Fprintf(w, page, "", "b")
		}
	}))
	t.Cleanup(server.Close)
	c, err := newClient(&rest.Config{Host: server.URL})
	if err != nil {
		t.Fatal(err)
	}
	changed := make(chan struct{}, 16)
	pods := Watch(t.Context(), c, Ref{Kind: "Pod", Namespace: "app"}, "", func(p *Metadata) string { return string(p.UID) }, func() { changed <- struct{}{} })
	for range changed {
		if items, err := pods.Items(); err == nil {
			if !maps.Equal(items, map[string]string{"a": "u", "b": "u"}) || !expired.Load() {
				t.Errorf("the cache holds %v", items)
			}
			return
		}
	}
}
