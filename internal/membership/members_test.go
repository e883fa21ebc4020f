package membership

import (
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// newMember returns the Membership of the founding node whose data is in dir.
func newMember(t *testing.T, dir string) *Membership {
	t.Helper()
	b, err := newNode(t, "n1", Config{DataDir: dir})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// newNode enrolls a node with cfg.
func newNode(t *testing.T, id string, cfg Config) (*Membership, error) {
	cfg.NodeName, cfg.Log = id, slog.New(slog.DiscardHandler)
	cfg.EpochFile, cfg.SessionDir = cfg.dir("epoch.json"), cfg.dir("sessions")
	b := &Membership{cfg: cfg, id: id, dir: cfg.ClusterDir(), addr: netip.MustParseAddrPort("127.0.0.1:7443")}
	var err error
	if b.creds, err = b.enroll(t.Context()); err != nil {
		return nil, err
	}
	b.dialer = &cluster.Dialer{Credentials: b.creds, Address: b.address}
	return b, b.renewOwn(t.Context())
}

// A demoted member keeps its state across renewals and restarts, until etcd has removed it.
func TestADemotedMemberKeepsTheState(t *testing.T) {
	dir := t.TempDir()
	d := newMember(t, dir)
	if err := d.OpenStore(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	err := d.State().Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
		tx.Put(&holdfast.NodeStatus{Node: "n1", Role: holdfast.RoleWorker, Pinned: true})
		tx.Put(&holdfast.App{Name: "shop"})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := d.renew(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := d.CloseStore(); err != nil {
		t.Log(err)
	}
	nameNoMember(t, d) // as a version did that went by the role alone
	d = newMember(t, dir)
	defer d.CloseStore()
	if err := d.OpenStore(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	if _, ok := d.State().Snapshot().Apps.Get("shop"); !ok {
		t.Error("the state is gone")
	}
}

func nameNoMember(t *testing.T, b *Membership) {
	t.Helper()
	authority, err := cluster.ReadAuthority(b.dir)
	if err != nil {
		t.Fatal(err)
	}
	request, err := b.creds.Request()
	if err != nil {
		t.Fatal(err)
	}
	cert, err := authority.Sign(request, cluster.Grant{Identity: b.creds.Identity(), Now: time.Now()})
	if err != nil {
		t.Fatal(err)
	}
	if err := b.creds.Renew(cert); err != nil {
		t.Fatal(err)
	}
}
