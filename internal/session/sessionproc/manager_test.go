package sessionproc

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/server/forward"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestANodeWithoutSessionReplicasDoesNotListNone(t *testing.T) {
	state, err := store.Open(t.Context(), mem.New())
	if err == nil {
		err = state.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
			tx.Put(&holdfast.Keyspace{App: "shop", Service: "cart", ID: "c0ffee"})
			tx.Put(&holdfast.Node{ID: "m1", Name: "first"})
			tx.Put(&holdfast.NodeStatus{Node: "m1", Role: holdfast.RoleMember})
			return nil
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	cfg, member := Config{RunDir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}, false
	m := Manager{Config: cfg, State: state, IsMember: func() bool { return member }}
	l, err := net.Listen("unix", cfg.AdminSocket())
	if err != nil {
		t.Fatal(err)
	}
	own := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "[]") })}
	go own.Serve(l)
	defer own.Close()
	forwarder := forward.New(nil, state, "", func(context.Context, string) (net.Conn, error) {
		return nil, errors.New("refused")
	})
	expect := func(who, want string) {
		if all, err := m.List(t.Context(), forwarder); !errors.Is(err, holdfast.ErrUnavailable) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s lists %v, %v", who, all, err)
		}
	}
	expect("a worker", "run the command on a member: first")
	member = true
	expect("a member that reaches no replica", "refused")
}
