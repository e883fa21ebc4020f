package image

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// peerNode is a node's store as others see it.
type peerNode struct {
	store *Store
	peer  Peer
	blobs atomic.Int32 // served
	spoil atomic.Bool  // blobs are cut short
}

func newPeerNode(t *testing.T, name string) *peerNode {
	t.Helper()
	n := &peerNode{store: openStore(t, t.TempDir(), Options{})}
	inner := n.store.ReadOnly()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "/blobs/") {
			n.blobs.Add(1)
			if n.spoil.Load() {
				w.Header().Set("Content-Length", "1000000")
				return
			}
		}
		inner.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	n.peer = Peer{Name: name, URL: server.URL, Transport: http.DefaultTransport}
	return n
}

// unreachable is a peer that does not respond.
var unreachable = Peer{Name: "gone", URL: "http://127.0.0.1:1", Transport: http.DefaultTransport}

// Once a node has an image, other nodes pull it without the registry, even if one peer fails.
func TestNodesPullFromEachOther(t *testing.T) {
	testenv.Root(t)
	origin := startBadRegistry(t)
	ref := origin.host + "/lib/app:1"
	push(t, ref, imageOf(t, tarOf(t, map[string]string{"a": "1"}), tarOf(t, map[string]string{"b": "2"}), tarOf(t, map[string]string{"c": "3"})))
	first := newPeerNode(t, "first")
	img, err := first.store.Pull(t.Context(), ref, PullOptions{})
	if err != nil {
		t.Fatal(err)
	}
	pinned := ref + "@" + img.Digest
	once := origin.gets.Load()
	second, third := newPeerNode(t, "second"), newPeerNode(t, "third")
	if _, err := second.store.Pull(t.Context(), pinned, PullOptions{Peers: []Peer{unreachable, third.peer, first.peer}}); err != nil {
		t.Fatalf("from the only node that has it: %v", err)
	}
	second.spoil.Store(true)
	got, err := third.store.Pull(t.Context(), pinned, PullOptions{Peers: []Peer{second.peer, first.peer}})
	if err != nil || got.Digest != img.Digest {
		t.Fatalf("from two nodes, one of which breaks off: %v, %v", got.Digest, err)
	}
	if more := origin.gets.Load() - once; more != 0 {
		t.Errorf("the registry served %d more blobs for three nodes", more)
	}
}

// The registry is the fallback when no peer has the complete image.
func TestPullFallsBackToRegistry(t *testing.T) {
	testenv.Root(t)
	origin := startBadRegistry(t)
	ref := origin.host + "/lib/app:1"
	pushed := imageOf(t, tarOf(t, map[string]string{"a": "1"}))
	push(t, ref, pushed)
	first := newPeerNode(t, "first")
	img, err := first.store.Pull(t.Context(), ref, PullOptions{})
	if err != nil {
		t.Fatal(err)
	}
	first.spoil.Store(true)
	second := openStore(t, t.TempDir(), Options{})
	before := origin.gets.Load()
	if _, err := second.Pull(t.Context(), ref+"@"+img.Digest, PullOptions{Peers: []Peer{first.peer}}); err != nil {
		t.Fatal(err)
	}
	if first.blobs.Load() == 0 || origin.gets.Load() == before {
		t.Errorf("%d blobs of the node, %d of the registry: want both to be asked", first.blobs.Load(), origin.gets.Load()-before)
	}
}

// A built image has no registry. It is pulled from a peer, even with the pull policy never.
func TestBuiltImagesComeFromNodes(t *testing.T) {
	testenv.Root(t)
	first, second := newPeerNode(t, "first"), newPeerNode(t, "second")
	ref := LocalHost + "/shop/web:latest"
	img, err := first.store.Import(t.Context(), bytes.NewReader(tarOf(t, map[string]string{"a": "1"})), ref, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, policy := range []string{"", "never"} {
		node := openStore(t, t.TempDir(), Options{})
		if _, err := node.Pull(t.Context(), ref+"@"+img.Digest, PullOptions{Policy: policy, Peers: []Peer{second.peer, first.peer}}); err != nil {
			t.Errorf("policy %q: %v", policy, err)
		}
	}
	_, err = second.store.Pull(t.Context(), ref+"@"+img.Digest, PullOptions{Peers: []Peer{unreachable}})
	if !errors.Is(err, holdfast.ErrNotFound) || !strings.Contains(fmt.Sprint(err), "not on any reachable node") {
		t.Errorf("no node has it: %v", err)
	}
}

func TestNodesOnlyReadFromEachOther(t *testing.T) {
	n := newPeerNode(t, "first")
	for _, method := range []string{http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete} {
		req, err := http.NewRequestWithContext(t.Context(), method, n.peer.URL+"/v2/app/blobs/uploads/", strings.NewReader("x"))
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusMethodNotAllowed {
			t.Errorf("%s: status %d", method, resp.StatusCode)
		}
	}
}

// A node that is still copying an image cannot say that it was imported, so it must not serve the manifest.
func TestAnIncompleteImageIsNotServedToPeers(t *testing.T) {
	store, err := Open(t.TempDir(), Options{NoUnpack: true})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	manifest, err := imageOf(t, tarOf(t, map[string]string{"a": "1"})).RawManifest()
	if err == nil {
		_, err = store.putBytes(t.Context(), manifest)
	}
	if err != nil {
		t.Fatal(err)
	}
	response := httptest.NewRecorder()
	store.ReadOnly().ServeHTTP(response, httptest.NewRequest(http.MethodGet, "http://localhost/v2/app/manifests/"+digestOf(manifest), nil))
	if response.Code != http.StatusNotFound {
		t.Errorf("status %d", response.Code)
	}
}
