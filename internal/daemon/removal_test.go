package daemon

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
)

// TestARemovedNodeLearnsOfIt: it is refused from then on, and told why when it asks; it founds no cluster in place of the one that it
// was in, and may join again.
func TestARemovedNodeLearnsOfIt(t *testing.T) {
	one := newMember(t, t.TempDir())
	defer one.close()
	if err := one.openStore(t.Context()); err != nil {
		t.Fatal(err)
	}
	l, err := cluster.Listening.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := netip.MustParseAddrPort(l.Addr().String())
	ctx, stop := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- one.cluster.newListener().Serve(ctx, l) }()
	defer func() { stop(); <-served }()
	put := func(nouns ...any) {
		t.Helper()
		if err := one.state.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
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
		token := cluster.NewToken(one.cluster.creds.Fingerprint())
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
	put(&holdfast.Admission{Identity: "node/n2", Name: "n2", Removed: time.Now(), By: "user ada"})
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
