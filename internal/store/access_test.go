package store_test

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// viewOf returns a worker's view. Redacted values are replaced by short.
func viewOf(node string, kv store.KV) store.NodeView {
	return store.NodeView{
		KV: kv, Node: node, Gateway: func(string) bool { return false }, SharedFile: func(string) bool { return false },
		Redact: func(string, []byte) []byte { return []byte(`{"note":"short"}`) }, Refused: func(error) {},
	}
}

// A worker sees a release's secrets from the change that assigns it a replica until that replica is gone.
func TestWorkerSeesOnlyItsReplicasSecrets(t *testing.T) {
	ctx, kv := t.Context(), mem.New()
	s, err := store.Open(ctx, kv)
	if err != nil {
		t.Fatal(err)
	}
	put := func(records ...any) {
		t.Helper()
		if err := s.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
			for _, n := range records {
				tx.Put(n)
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	release := func(app string, number int) *holdfast.Release {
		return &holdfast.Release{App: app, Service: "db", Number: number, Spec: holdfast.Spec{
			Process: holdfast.Process{Env: []string{"PASSWORD=" + app}}, Files: []holdfast.FileMount{{Name: "key", Digest: "1"}},
		}}
	}
	const whole, short, none = "whole", "short", "none"
	look := func(entries []store.Entry) map[string]string {
		seen := map[string]string{}
		for _, e := range entries {
			switch text := string(e.Value); {
			case strings.Contains(text, "PASSWORD") || strings.Contains(e.Key, "/files/"):
				seen[e.Key] = whole
			case strings.Contains(text, short):
				seen[e.Key] = short
			}
		}
		return seen
	}
	want := func(when string, seen map[string]string, key, want string) {
		t.Helper()
		if got := cmp.Or(seen["holdfast/"+key], none); got != want {
			t.Errorf("%s: %s shows %s, want %s", when, key, got, want)
		}
	}
	for _, app := range []string{"bank", "bank2", "shop"} {
		put(&holdfast.App{Name: app}, release(app, 1), &holdfast.File{App: app, Name: "key", Digest: "1"})
	}
	put(&holdfast.Replica{ID: "s", App: "shop", Service: "db", Release: 1, Node: "n2"}, &holdfast.Token{ID: "t"}, &holdfast.Webhook{Name: "ops", URL: "PASSWORD"}, &holdfast.Secret{Name: "shop"})

	v := viewOf("n2", kv)
	entries, revision, err := v.Range(ctx, "")
	if err != nil {
		t.Fatal(err)
	}
	seen := look(entries)
	want("at first", seen, "releases/shop/db/00000001", whole)
	want("at first", seen, "files/shop/key/1", whole)
	want("at first", seen, "releases/bank/db/00000001", short)
	want("at first", seen, "files/bank/key/1", none)
	want("at first", seen, "webhooks/ops", none)
	want("at first", seen, "secrets/shop/secret", none)
	if strings.Contains(fmt.Sprint(entries), "tokens") {
		t.Error("it sees tokens")
	}
	batches, err := v.Watch(ctx, "", revision+1)
	if err != nil {
		t.Fatal(err)
	}
	next := func() map[string]string { return look((<-batches).Changes) }
	put(release("bank", 2))
	want("before an assignment", next(), "releases/bank/db/00000002", short)
	put(&holdfast.Replica{ID: "b", App: "bank", Service: "db", Release: 2, Node: "n2"})
	seen = next()
	want("with an assignment", seen, "releases/bank/db/00000001", none)
	want("with an assignment", seen, "releases/bank/db/00000002", whole)
	want("with an assignment", seen, "files/bank/key/1", whole)
	want("with an assignment", seen, "releases/bank2/db/00000001", none)
	put(release("bank", 3))
	want("while assigned", next(), "releases/bank/db/00000003", short)
	put(release("bank", 2))
	want("while assigned", next(), "releases/bank/db/00000002", whole)
	if err := s.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error { tx.Delete(&holdfast.Replica{ID: "b"}); return nil }); err != nil {
		t.Fatal(err)
	}
	next()
	put(release("bank", 2))
	want("after it", next(), "releases/bank/db/00000002", short)
}

func TestAWorkerWritesOnlyWellFormedRecords(t *testing.T) {
	v := newWorld(t, &holdfast.Replica{ID: "r", Node: "w"}).view
	for _, tt := range []struct {
		key, value string
		ok         bool
	}{
		{"holdfast/events/1", `{"id":"1","node":"w","type":"node.joined"}`, true},
		{"holdfast/events/1", `{"node":"w","type":"node.joined"}`, false},
		{"holdfast/events/", `{"node":"w","type":"node.joined"}`, false},
		{"holdfast/nodes/w", `{"id":"w","name":"worker"}`, true},
		{"holdfast/nodes/w", `{"id":"m"}`, false},
		{"holdfast/nodes/w", `{`, false},
		{"nodes/w", `{"id":"w"}`, false},
		{"holdfast/statuses/r", `{"id":"r","node":"w"}`, true},
		{"holdfast/statuses/r", `{"id":"other","node":"w"}`, false},
		{"holdfast/statuses/r", `{"id":"r","node":"m"}`, false},
		{"holdfast/drains/r/w", `{"replica":"r","node":"w"}`, true},
		{"holdfast/drains/r/w", `{"replica":"r","node":"m"}`, false},
	} {
		if _, err := v.Commit(t.Context(), nil, []store.Op{{Key: tt.key, Value: []byte(tt.value)}}); (err == nil) != tt.ok {
			t.Errorf("%s = %s: %v", tt.key, tt.value, err)
		}
	}
}

// A malformed record that reached the engine does not make the transaction fail that trims its table.
func TestARecordUnderAnotherKeyIsSkipped(t *testing.T) {
	kv := mem.New()
	if _, err := kv.Commit(t.Context(), nil, []store.Op{{Key: "holdfast/events/1", Value: []byte(`{"node":"w"}`)}}); err != nil {
		t.Fatal(err)
	}
	s, err := store.Open(t.Context(), kv)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Update(t.Context(), func(snap *store.Snapshot, tx *store.Tx) error {
		for _, e := range snap.Events.All("") {
			tx.Delete(e)
		}
		return nil
	}); err != nil {
		t.Error(err)
	}
}
