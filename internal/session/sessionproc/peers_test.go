package sessionproc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/session/host"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// lab has stores that echo their streams, and no agents.
type lab struct {
	*testing.T
	state *store.Store
	ca    *cluster.Authority
}

func newLab(t *testing.T) *lab {
	t.Parallel()
	state, err := store.Open(t.Context(), mem.New())
	l := &lab{T: t, state: state}
	l.must(err)
	l.newCA()
	return l
}

func (l *lab) must(err error) {
	if l.Helper(); err != nil {
		l.Fatal(err)
	}
}

func (l *lab) newCA() {
	ca, err := cluster.NewAuthority("c", time.Now())
	l.must(err)
	l.ca = ca
}

func (l *lab) put(record any) {
	l.must(l.state.Update(l.Context(), func(_ *store.Snapshot, tx *store.Tx) error { tx.Put(record); return nil }))
}

func (l *lab) enroll(p *peers, id string) {
	creds, err := l.ca.Issue(cluster.Grant{Identity: cluster.Identity{Cluster: "c", Kind: cluster.NodeKind, ID: id}, Now: time.Now()})
	l.must(err)
	l.must(creds.Save(filepath.Join(p.cfg.DataDir, "cluster")))
	l.put(&holdfast.Principal{Identity: "node/" + id, KeyDigest: creds.Identity().KeyDigest})
}

func (l *lab) place(id string, clusterPort int) {
	l.put(&holdfast.Node{ID: id, Address: netip.MustParseAddr("127.0.0.1"), Port: uint16(clusterPort)})
}

// move gives a store a new port, and returns it.
func (l *lab) move(p *peers, id string) int {
	port := int(testenv.Port(l.T))
	l.must(p.cfg.SetListen(fmt.Sprint("127.0.0.1:", port-cluster.SessionPortOffset)))
	l.place(id, port-cluster.SessionPortOffset)
	return port
}

func (l *lab) start(id string, role holdfast.Role) *peers {
	p := &peers{
		cfg:   Config{DataDir: l.TempDir(), RunDir: l.TempDir(), Log: slog.New(slog.DiscardHandler)},
		state: l.state, serve: func(_ string, conn net.Conn) { io.Copy(conn, conn) },
	}
	l.enroll(p, id)
	l.move(p, id)
	l.put(&holdfast.NodeStatus{Node: id, Role: role})
	var running sync.WaitGroup
	running.Go(func() { p.run(l.Context()) })
	l.Cleanup(running.Wait)
	return p
}

func (l *lab) try(from *peers, stream string) (net.Conn, error) {
	conn, err := from.dial(l.Context(), "a", stream)
	if err == nil {
		conn.SetDeadline(time.Now().Add(time.Minute))
		conn.Write([]byte{1})
		_, err = conn.Read([]byte{0})
	}
	return conn, err
}

func (l *lab) connect(from *peers, stream string) net.Conn {
	l.Helper()
	ctx, cancel := context.WithTimeout(l.Context(), time.Minute)
	defer cancel()
	for ; ; time.Sleep(20 * time.Millisecond) {
		if conn, err := l.try(from, stream); err == nil || ctx.Err() != nil {
			l.must(err)
			return conn
		}
	}
}

func (l *lab) awaitClosed(conn net.Conn) {
	l.Helper()
	if _, err := conn.Read([]byte{0}); errors.Is(err, os.ErrDeadlineExceeded) {
		l.Fatal("the stream stays open")
	}
}

func (l *lab) expectRefused(from *peers, stream string) {
	l.Helper()
	if _, err := l.try(from, stream); err == nil {
		l.Fatalf("stream %s is accepted", stream)
	}
}

func TestPeersLoseTheirAccess(t *testing.T) {
	l := newLab(t)
	l.start("a", holdfast.RoleMember)
	b := l.start("b", holdfast.RoleMember)
	raft := l.connect(b, host.PeerStream)
	l.put(&holdfast.NodeStatus{Node: "b", Role: holdfast.RoleWorker})
	l.awaitClosed(raft)
	l.expectRefused(b, host.PeerStream)

	l.put(&holdfast.Incarnations{App: "shop", Service: "cart", ByNode: map[string]uint64{"b": 1}})
	raft, client := l.connect(b, host.PeerStream), l.connect(b, host.ClientStream)
	l.put(&holdfast.Principal{Identity: "node/b", KeyDigest: b.port.Endpoint().Credentials.Identity().KeyDigest, Removed: time.Now()})
	l.awaitClosed(raft)
	l.awaitClosed(client)
	l.expectRefused(b, host.ClientStream)
}

func TestPeersFollowCredentialsAndAddresses(t *testing.T) {
	l := newLab(t)
	a, b := l.start("a", holdfast.RoleMember), l.start("b", holdfast.RoleMember)
	conn := l.connect(b, host.PeerStream)
	l.newCA()
	l.enroll(a, "a")
	l.awaitClosed(conn)
	l.expectRefused(b, host.PeerStream)
	l.enroll(b, "b")
	l.move(a, "a")
	l.connect(b, host.PeerStream)
}

func TestPeersFallBackToTheClusterPort(t *testing.T) {
	l := newLab(t)
	a, b := l.start("a", holdfast.RoleMember), l.start("b", holdfast.RoleMember)
	port := l.move(a, "a")
	l.place("a", port) // the store stands in for its agent
	conn := l.connect(b, host.PeerStream)
	if got := b.relayed(0); !slices.Equal(got, []string{"a"}) {
		t.Errorf("relayed: %v", got)
	}
	l.place("a", port-cluster.SessionPortOffset)
	l.awaitClosed(conn)
	if l.connect(b, host.PeerStream); b.relayed(0) != nil {
		t.Error("still relayed")
	}
}
