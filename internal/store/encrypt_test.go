package store_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/internal/store/storetest"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestEncryptedContract(t *testing.T) {
	storetest.Run(t, func(*testing.T) store.KV { return store.Encrypt(mem.New(), [][32]byte{{1}}) })
}

func putValue(t *testing.T, kv store.KV, key string, value []byte) {
	t.Helper()
	if _, err := kv.Commit(t.Context(), nil, []store.Op{{Key: key, Value: value}}); err != nil {
		t.Fatal(err)
	}
}

func TestEncryptedHidesAndAuthenticates(t *testing.T) {
	raw := mem.New()
	kv := store.Encrypt(raw, [][32]byte{{1}})
	for _, table := range []string{"files", "releases", "keyspaces", "a-future-table"} {
		key := "holdfast/" + table + "/a"
		putValue(t, kv, key, []byte("enigma"))
		stored, _, err := raw.Range(t.Context(), key)
		if err != nil || bytes.Contains(stored[0].Value, []byte("enigma")) {
			t.Fatalf("the engine has %+v, %v", stored, err)
		}
		refused := func(what string, kv store.KV, key string) {
			if _, _, err := kv.Range(t.Context(), key); !errors.Is(err, store.ErrUndecryptable) {
				t.Errorf("%s %s: %v", key, what, err)
			}
		}
		refused("with another key", store.Encrypt(raw, [][32]byte{{2}}), key)
		for n := 1; n < len(stored[0].Value); n++ {
			putValue(t, raw, key, stored[0].Value[:n])
			refused("truncated", kv, key)
		}
		putValue(t, raw, key+"b", stored[0].Value)
		refused("moved", kv, key+"b")
		putValue(t, raw, key+"c", []byte(`{"name":"injected"}`))
		refused("not encrypted", kv, key+"c")
	}
}

// beforeCommit calls a function before each commit, and fails the commit with its error.
type beforeCommit struct {
	store.KV
	call func() error
}

func (b beforeCommit) Commit(ctx context.Context, conditions []store.Condition, ops []store.Op) (int64, error) {
	if err := b.call(); err != nil {
		return 0, err
	}
	return b.KV.Commit(ctx, conditions, ops)
}

func TestReencryptSurvivesWritesAndCrashes(t *testing.T) {
	raw := mem.New()
	old, next := store.Encrypt(raw, [][32]byte{{1}}), store.Encrypt(raw, [][32]byte{{2}})
	for i := range 600 {
		putValue(t, old, fmt.Sprintf("holdfast/files/%03d", i), []byte("before"))
	}
	commits, crash := 0, errors.New("crash")
	both := store.Encrypt(beforeCommit{raw, func() error {
		switch commits++; commits {
		case 1:
			putValue(t, next, "holdfast/files/000", []byte("meanwhile"))
		case 3:
			return crash
		}
		return nil
	}}, [][32]byte{{2}, {1}})
	for _, want := range []error{crash, nil} {
		if err := both.Reencrypt(t.Context()); !errors.Is(err, want) {
			t.Fatalf("got %v, want %v", err, want)
		}
	}
	got, _, err := next.Range(t.Context(), "")
	if err != nil || len(got) != 600 || string(got[0].Value) != "meanwhile" || string(got[599].Value) != "before" {
		t.Errorf("with the new key alone: %d values, %v", len(got), err)
	}
}

func TestKeysDoNotDependOnTheContentOfFiles(t *testing.T) {
	keysOf := func(digests ...string) (keys []string) {
		raw := mem.New()
		s, err := store.Open(t.Context(), raw)
		if err != nil {
			t.Fatal(err)
		}
		update := func(write func(*store.Tx, any), digests ...string) {
			if err := s.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
				for _, digest := range digests {
					write(tx, &holdfast.File{App: "shop", Name: "password", Digest: digest})
				}
				return nil
			}); err != nil {
				t.Fatal(err)
			}
		}
		update((*store.Tx).Put, digests[0], digests[1], digests[0])
		update((*store.Tx).Delete, digests[0], "unknown")
		update((*store.Tx).Put, digests[1], digests[2], digests[3])
		var have []string
		for _, f := range s.Snapshot().Files.All("") {
			have = append(have, f.Digest)
		}
		if slices.Sort(have); !slices.Equal(have, digests[1:]) {
			t.Errorf("the store has %q, want %q", have, digests[1:])
		}
		entries, _, err := raw.Range(t.Context(), "")
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			keys = append(keys, e.Key)
		}
		return keys
	}
	if a, b := keysOf("a", "b", "c", "d"), keysOf("e", "f", "g", "h"); !slices.Equal(a, b) {
		t.Errorf("keys differ by content: %q and %q", a, b)
	}
}
