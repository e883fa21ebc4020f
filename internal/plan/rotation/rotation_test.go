package rotation

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestRotation(t *testing.T) {
	now := time.Unix(1, 0)
	member := func(id string, l holdfast.Liveness) *holdfast.NodeStatus {
		return &holdfast.NodeStatus{Node: id, Role: holdfast.RoleMember, Liveness: l}
	}
	nouns := []any{
		&holdfast.Token{ID: "t"}, &holdfast.Principal{Identity: "node/gone", Removed: now}, member("m1", holdfast.Alive), member("m2", holdfast.Dead),
		&holdfast.NodeStatus{Node: "a", Role: holdfast.RoleWorker}, &holdfast.NodeStatus{Node: "b", Role: holdfast.RoleWorker},
	}
	for _, id := range []string{"node/a", "node/b", "node/m1", "node/m2", "user/ada"} {
		nouns = append(nouns, &holdfast.Principal{Identity: id})
	}
	snap := store.NewSnapshot(1, nouns...)
	try := func(want error, f func(*store.Tx) error) {
		t.Helper()
		if next, err := snap.Try(now, f); !errors.Is(err, want) {
			t.Fatalf("got %v, want %v", err, want)
		} else if err == nil {
			snap = next
		}
	}
	do := func(f func(*store.Tx)) { try(nil, func(tx *store.Tx) error { f(tx); return nil }) }
	put := func(noun any) { do(func(tx *store.Tx) { tx.Put(noun) }) }
	waits := func(want string) {
		t.Helper()
		if got := strings.Join(Waiting(snap), " "); got != want {
			t.Fatalf("%+v waits for %q, want %q", snap.Rotation(), got, want)
		}
	}
	begin := func(tx *store.Tx) error { return Begin(snap, tx, holdfast.Rotation{New: "new", Origin: "m2"}, "root") }
	exclude := func(tx *store.Tx) error { return Exclude(snap, tx) }

	try(holdfast.ErrConflict, begin)
	put(member("m2", holdfast.Alive))
	try(nil, begin)
	if ada, _ := snap.Principals.Get("user/ada"); ada.Removed.IsZero() || snap.Tokens.Len() > 0 || !Running(snap) {
		t.Error("it has not begun, or has left users or tokens")
	}
	try(holdfast.ErrConflict, exclude)
	put(member("m2", holdfast.Dead))
	waits("m2")
	if put(&holdfast.NodeStatus{Node: "m2", Role: holdfast.RoleWorker}); Running(snap) {
		t.Error("it goes on without the member that has the key")
	}
	put(member("m2", holdfast.Alive))
	stale := &holdfast.Rotation{New: "other", Phase: holdfast.RotationTrust}
	for range 3 {
		r := snap.Rotation()
		do(func(tx *store.Tx) { Confirm(snap, tx, "m1", stale) })
		for _, turn := range []string{"m1", "m2", "a b", "b"} {
			waits(turn)
			do(func(tx *store.Tx) { Confirm(snap, tx, strings.Fields(turn)[0], r) })
			do(func(tx *store.Tx) { Advance(snap, tx) })
		}
		stale = r
	}
	try(nil, exclude)
}
