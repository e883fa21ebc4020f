package membership

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A removed node is refused, and told why when it asks. It does not bootstrap a new cluster, and
// may join again.
func TestARemovedNodeLearnsOfIt(t *testing.T) {
	one := newMember(t, t.TempDir())
	defer one.CloseStore()
	if err := one.OpenStore(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	l, err := cluster.Listening.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := netip.MustParseAddrPort(l.Addr().String())
	ctx, stop := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- one.newListener().Serve(ctx, l) }()
	defer func() { stop(); <-served }()
	put := func(nouns ...any) {
		t.Helper()
		if err := one.State().Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
			for _, noun := range nouns {
				tx.Put(noun)
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	put(&holdfast.Node{ID: "n1", Name: "n1", Address: addr.Addr(), Port: addr.Port()})
	dir := t.TempDir()
	join := func() (*Membership, error) {
		t.Helper()
		token := cluster.NewToken(one.creds.Fingerprint())
		put(&holdfast.Token{ID: token.ID, Hash: token.Hash(), Expires: time.Now().Add(time.Hour)})
		return newNode(t, "n2", Config{DataDir: dir, Join: addr.String(), Token: token.String()})
	}
	two, err := join()
	if err != nil {
		t.Fatal(err)
	}
	if err := two.readmit(t.Context()); err != nil {
		t.Errorf("while it belongs to the cluster: %v", err)
	}
	put(&holdfast.Principal{Identity: "node/n2", Name: "n2", Removed: time.Now(), By: "user ada"})
	why := two.readmit(t.Context())
	if !IsRemoval(why) || !strings.Contains(why.Error(), "by user ada") {
		t.Fatalf("once it was removed: %v", why)
	}
	if err := two.cfg.Leave(why); !errors.Is(err, holdfast.ErrConflict) || !strings.Contains(err.Error(), "by user ada") {
		t.Errorf("its agent ends with %v", err)
	}
	if _, err := newNode(t, "n2", Config{DataDir: dir}); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("its next agent: %v", err)
	}
	for range 2 { // the second time it is there
		if two, err = join(); err != nil {
			t.Fatalf("with a new token: %v", err)
		}
	}
	if err := two.readmit(t.Context()); err != nil {
		t.Errorf("back in the cluster: %v", err)
	}
}

func TestOnlyARemovalByRecoveryKeepsTheState(t *testing.T) {
	for by, want := range map[string]int{"holdfast cluster recover on n1": 1, "holdfast cluster restore on n1": 1, "user ada": 0} {
		cfg := Config{DataDir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
		cfg.EpochFile, cfg.SessionDir = cfg.dir("epoch.json"), cfg.dir("sessions")
		paths := []string{"etcd/etcd/member", "cluster/ca.key"}
		for _, path := range paths {
			if err := os.MkdirAll(cfg.dir(path), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		if err := cfg.Leave(removedBy(&holdfast.Principal{By: by})); !errors.Is(err, holdfast.ErrConflict) {
			t.Fatal(err)
		}
		for _, path := range paths {
			kept, _ := filepath.Glob(cfg.dir("superseded-*/" + path))
			if _, err := os.Stat(cfg.dir(path)); err == nil || len(kept) != want {
				t.Errorf("removed by %s: %s is in place: %t, and kept in %v", by, path, err == nil, kept)
			}
		}
	}
}
