package ownership_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/ownership"
)

func TestMove(t *testing.T) {
	stores(t, func(t *testing.T, of *ownership.Registry) {
		ctx, b := t.Context(), book{t, of}
		a := b.claims("cart", "a", 0, "a")
		b.want("save", b.Save(ctx, "cart", "a", a.Epoch, []byte("tea")), nil)
		moved, err := b.Move(ctx, "cart", "b", 0)
		if err != nil || moved.Owner != "b" || moved.Epoch <= a.Epoch || string(moved.State) != "tea" {
			t.Errorf("moved: %+v, %v", moved, err)
		}
		b.want("save of the former owner", b.Save(ctx, "cart", "a", a.Epoch, []byte("old")), ownership.ErrStale)
		if c := b.claims("cart", "a", 0, "b"); c.Epoch != moved.Epoch || c.Moved != a.Epoch {
			t.Errorf("claimed by the former owner: %+v, want it moved from epoch %d", c, a.Epoch)
		}
		if c := b.claims("cart", "b", 0, "b"); c.Epoch != moved.Epoch || c.Moved != a.Epoch || string(c.State) != "tea" {
			t.Errorf("claimed by the new owner: %+v, want it moved from epoch %d", c, a.Epoch)
		}
		if again, err := b.Move(ctx, "cart", "b", 0); err != nil || again.Epoch != moved.Epoch {
			t.Errorf("moved to where it is: %+v, %v", again, err)
		}
		_, err = b.Move(ctx, "none", "b", 0)
		b.want("move of no session", err, ownership.ErrNone)
		for who, want := range map[string][]string{"a": nil, "b": {"cart"}, "": {"cart"}} {
			var names []string
			all, err := b.Sessions(ctx, who, time.Time{}, 10)
			for _, s := range all {
				names = append(names, s.Name)
				if s.Owner != "b" || s.Epoch != moved.Epoch || s.Bytes != 3 || time.Until(s.Expires) < time.Minute {
					t.Errorf("listed: %+v", s)
				}
			}
			if err != nil || !slices.Equal(names, want) {
				t.Errorf("sessions of %q: %v, %v; want %v", who, names, err, want)
			}
		}
		if s, state, err := b.Session(ctx, "cart"); err != nil || s.Owner != "b" || string(state) != "tea" || s.Expires.IsZero() {
			t.Errorf("the session is %+v %q, %v", s, state, err)
		}
		_, _, err = b.Session(ctx, "none")
		b.want("no session", err, ownership.ErrNone)
		if c := b.claims("cart", "c", moved.Epoch, "c"); c.Moved != 0 || string(c.State) != "tea" {
			t.Errorf("taken over: %+v", c)
		}
	})
}

// Move asks the owner to save first, and times out if the owner does not respond.
func TestMoveAsksTheOwner(t *testing.T) {
	stores(t, func(t *testing.T, of *ownership.Registry) {
		b, began := book{t, of}, make(chan struct{})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		a := b.claims("cart", "a", 0, "a")
		ended := make(chan error)
		go func() {
			ended <- of.Watch(ctx, func() { close(began) }, func(c ownership.Change) {
				if c.ReleaseRequested && c.Owner == "a" && c.Session == "cart" {
					b.want("save", of.Save(ctx, "cart", "a", c.Epoch, []byte("late")), nil)
					b.want("release", of.Release(ctx, "cart", "a", c.Epoch), nil)
				}
			})
		}()
		<-began
		moved, err := of.Move(t.Context(), "cart", "b", time.Minute)
		if err != nil || moved.Owner != "b" || moved.Epoch <= a.Epoch || string(moved.State) != "late" {
			t.Errorf("moved: %+v, %v", moved, err)
		}
		cancel()
		<-ended
		if moved, err = of.Move(t.Context(), "cart", "c", 50*time.Millisecond); err != nil || moved.Owner != "c" {
			t.Errorf("moved from one that does not listen: %+v, %v", moved, err)
		}
	})
}

func TestSessionsInPages(t *testing.T) {
	b := book{t, open(t, serve(t))}
	want := map[string]bool{}
	for i := range 25 {
		name := fmt.Sprint("cart ", i)
		b.claims(name, "a", 0, "a")
		want[name] = true
	}
	var from time.Time
	for len(want) > 0 {
		page, err := b.Sessions(t.Context(), "a", from, 10)
		if err != nil || len(page) == 0 {
			t.Fatalf("%d are missing: %v", len(want), err)
		}
		before := len(want)
		for _, s := range page {
			delete(want, s.Name)
			from = s.Expires
		}
		if len(want) == before {
			from = from.Add(time.Millisecond) // a page includes all sessions of its last millisecond
		}
	}
}
