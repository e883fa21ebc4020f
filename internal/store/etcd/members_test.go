package etcd_test

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
)

// peerPort is a member's listener, which exists before and after the member runs.
type peerPort struct {
	name, dir, url string
	handler        atomic.Pointer[http.Handler]
	engine         *etcd.Engine
}

func newPeerPort(t *testing.T, name string) *peerPort {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &peerPort{name: name, dir: t.TempDir(), url: "http://" + l.Addr().String()}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if h := s.handler.Load(); h != nil {
			(*h).ServeHTTP(w, r)
			return
		}
		http.Error(w, "not yet", http.StatusServiceUnavailable)
	})}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	return s
}

func (s *peerPort) start(t *testing.T, join map[string]string) {
	t.Helper()
	engine, err := etcd.Start(t.Context(), etcd.Config{
		Dir: s.dir, Name: s.name, Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
		Peers: &etcd.Peers{URL: s.url, Token: "test", Join: join, Serve: func(h http.Handler) { s.handler.Store(&h) }},
	})
	if err != nil {
		t.Fatal(err)
	}
	s.engine = engine
	t.Cleanup(func() { engine.Close() })
}

// eventually retries until the result is nil. etcd requires members to be healthy for some seconds
// before each membership change.
func eventually(t *testing.T, what string, ask func() error) {
	t.Helper()
	deadline := time.Now().Add(2 * time.Minute)
	for {
		err := ask()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: %v", what, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func (s *peerPort) put(t *testing.T, key string) {
	t.Helper()
	eventually(t, "commit "+key, func() error {
		_, err := s.engine.Commit(t.Context(), nil, []store.Op{{Key: key, Value: []byte(key)}})
		return err
	})
}

func (s *peerPort) count(t *testing.T) (n int) {
	t.Helper()
	eventually(t, "read", func() error {
		entries, _, err := s.engine.Range(t.Context(), "k")
		n = len(entries)
		return err
	})
	return n
}

func leaderOf(seats []*peerPort) *peerPort {
	for _, s := range seats {
		if leads, _ := s.engine.Leads(); leads {
			return s
		}
	}
	return nil
}

// Acknowledged writes survive growing from one member to three, losing the leader, and removing a
// member.
func TestOneBecomesThreeAndLosesItsLeader(t *testing.T) {
	seats := []*peerPort{newPeerPort(t, "a"), newPeerPort(t, "b"), newPeerPort(t, "c")}
	first := seats[0]
	first.start(t, nil)
	first.put(t, "k0")
	urls := map[string]string{"a": first.url}
	for i, s := range seats[1:] {
		urls[s.name] = s.url
		eventually(t, "add "+s.name, func() error { return first.engine.AddLearner(t.Context(), s.name, s.url) })
		s.start(t, urls)
		eventually(t, "promote "+s.name, func() error { return first.engine.Promote(t.Context(), s.engine.Self()) })
		s.put(t, fmt.Sprintf("k%d", i+1))
	}
	for _, s := range seats {
		if n := s.count(t); n != 3 {
			t.Errorf("%s has %d keys", s.name, n)
		}
	}
	lost := leaderOf(seats)
	if lost == nil {
		t.Fatal("nobody leads")
	}
	if err := lost.engine.Close(); err != nil {
		t.Fatal(err)
	}
	var left []*peerPort
	for _, s := range seats {
		if s != lost {
			left = append(left, s)
		}
	}
	eventually(t, "another leads", func() error {
		if leaderOf(left) == nil {
			return errors.New("nobody")
		}
		return nil
	})
	left[0].put(t, "k3")
	if n := left[1].count(t); n != 4 {
		t.Errorf("%d keys after the leader was lost", n)
	}
	lost.start(t, nil) // its data files hold the membership
	if n := lost.count(t); n != 4 {
		t.Errorf("the former leader has %d keys", n)
	}
	eventually(t, "remove it", func() error { return left[0].engine.RemoveMember(t.Context(), lost.engine.Self()) })
	select {
	case <-lost.engine.Failed():
		if !errors.Is(lost.engine.Err(), etcd.ErrRemoved) {
			t.Errorf("it ended with %v", lost.engine.Err())
		}
	case <-time.After(time.Minute):
		t.Error("the removed member goes on")
	}
}
