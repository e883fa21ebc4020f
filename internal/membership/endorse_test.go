package membership

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// testMember is a node's listener and etcd, without the rest of the agent.
type testMember struct {
	*Membership
	stop func()
}

// startMember starts the node whose credentials are in dir. Its state is open when it has a quorum.
func startMember(t *testing.T, dir string, addr netip.AddrPort) testMember {
	t.Helper()
	creds, err := cluster.ReadCredentials(dir)
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", addr.String())
	if err != nil {
		t.Fatal(err)
	}
	b := &Membership{cfg: Config{Log: slog.New(slog.DiscardHandler)}, id: creds.Identity().ID, dir: dir, creds: creds, addr: l.Addr().(*net.TCPAddr).AddrPort()}
	b.dialer, b.listener = &cluster.Dialer{Credentials: creds, Address: b.address}, b.newListener()
	if err := b.roster.load(dir); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { b.listener.Serve(ctx, l) })
	running.Go(func() { b.FollowRoster(ctx) })
	running.Go(func() { b.PresentEndorsements(ctx) })
	running.Go(func() {
		engine, err := startEngine(ctx, b)
		if err != nil {
			t.Log(err)
			return
		}
		defer engine.Close()
		b.engine.Store(engine)
		b.setBackend(engine)
		var state *store.Store
		if b.retry(ctx, "read the state", func() (err error) { state, err = store.Open(ctx, engine); return err }) == nil {
			b.state.Store(state)
			b.ReviewPeers(ctx)
		}
	})
	stop := func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	return testMember{b, stop}
}

// startEngine starts the member's etcd. Like the agent, it repeats a join that met a member whose list is behind.
func startEngine(ctx context.Context, b *Membership) (*etcd.Engine, error) {
	for dir := filepath.Join(b.dir, "etcd"); ; {
		var join map[string]string
		if !etcd.Exists(dir) && len(b.OtherMembers()) > 0 {
			b.retry(ctx, "join the etcd cluster", func() (err error) { join, err = b.requestMembership(ctx); return err })
		}
		engine, err := etcd.Start(ctx, etcd.Config{Dir: dir, Name: b.id, Peers: b.enginePeers(join)})
		if err == nil || join == nil || etcd.Exists(dir) || pause.For(ctx, 100*time.Millisecond) != nil {
			return engine, err
		}
		if err := etcd.Remove(dir); err != nil {
			return nil, err
		}
	}
}

// TestAMemberThatMissedAPromotionFormsAQuorumWithTheNewMember: c is off while d replaces b and e.
// Then a dies. It takes four members to begin with, because etcd adds none while one of three is
// off.
func TestAMemberThatMissedAPromotionFormsAQuorumWithTheNewMember(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	await := func(what string, done func() bool) {
		t.Helper()
		for !done() {
			if pause.For(ctx, 20*time.Millisecond) != nil {
				t.Fatal("timed out: " + what)
			}
		}
	}
	anyPort := netip.MustParseAddrPort("127.0.0.1:0")
	founder := &Membership{id: "a", dir: t.TempDir()}
	_, err := founder.bootstrap()
	check(err)
	authority, err := cluster.ReadAuthority(founder.dir)
	check(err)
	a := startMember(t, founder.dir, anyPort)
	await("a opens the state", func() bool { return a.state.Load() != nil })
	put := func(m testMember, nouns ...any) error {
		return m.state.Load().Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
			for _, noun := range nouns {
				tx.Put(noun)
			}
			return nil
		})
	}
	admit := func(m testMember) {
		id := m.creds.Identity()
		check(put(a, &holdfast.Principal{Identity: id.Key(), KeyDigest: id.KeyDigest}, &holdfast.NodeStatus{Node: m.id, Role: holdfast.RoleMember},
			&holdfast.Node{ID: m.id, Address: m.addr.Addr(), Port: m.addr.Port()}))
	}
	admit(a)
	add := func(id string) testMember {
		dir := t.TempDir()
		creds, err := authority.Issue(cluster.Grant{
			Identity: cluster.Identity{Cluster: a.creds.Identity().Cluster, Kind: cluster.NodeKind, ID: id}, Member: true, Now: time.Now(),
		})
		check(err)
		check(creds.Save(dir))
		check((&Membership{dir: dir}).saveMembers(map[string]string{"a": a.addr.String()}))
		m := startMember(t, dir, anyPort)
		admit(m)
		await(id+" gets its vote", func() bool {
			return m.state.Load() != nil && a.engine.Load().Promote(ctx, m.engine.Load().Self()) == nil
		})
		return m
	}
	b, e, c := add("b"), add("e"), add("c")
	await("c saves its roster", func() bool { return c.roster.get()["c"].Member })
	c.stop()
	d := add("d")
	for _, m := range []testMember{b, e} {
		await(m.id+" leaves", func() bool { return a.engine.Load().RemoveMember(ctx, m.engine.Load().Self()) == nil })
		m.stop()
		await(m.id+" is demoted", func() bool { return put(d, &holdfast.NodeStatus{Node: m.id, Role: holdfast.RoleWorker}) == nil })
	}
	a.stop()

	c = startMember(t, c.dir, c.addr)
	await("c and d form a quorum", func() bool { return c.state.Load() != nil })
	await("c commits", func() bool { return put(c, &holdfast.NodeStatus{Node: "a", Role: holdfast.RoleWorker}) == nil })
}
