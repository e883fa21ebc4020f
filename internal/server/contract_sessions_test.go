package server_test

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/internal/session"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// sessionStore serves a session store with two services, and returns their URLs.
func sessionStore(t *testing.T) (owned, shared string) {
	t.Helper()
	s, err := session.New(session.Config{Loops: 1})
	check(t, err)
	t.Cleanup(s.Close)
	for _, name := range []string{"owned", "shared"} {
		check(t, s.Open(session.Service{Name: name, Passwords: []string{name}}, nil))
	}
	at, err := s.Listen(t.Context(), "127.0.0.1:0")
	check(t, err)
	return "redis://default:owned@" + at.String() + "/0", "redis://default:shared@" + at.String() + "/0"
}

func callSessions(t *testing.T, c *api.Client) {
	t.Helper()
	ctx := t.Context()
	if all, err := c.Sessions(ctx); err != nil || len(all) != 0 {
		t.Errorf("sessions: %v, %v", all, err)
	}
	ownedURL, sharedURL := sessionStore(t)
	rooms, cart, plain := web("img", 2), web("img", 1), web("img", 1)
	rooms.Name, rooms.Routes[0].Host, rooms.Sessions = "rooms", "rooms.test", &holdfast.Sessions{
		Mode: holdfast.OwnedSessions, Store: ownedURL, TTL: holdfast.Duration(time.Hour), By: holdfast.SessionName{Query: "room"},
	}
	cart.Name, cart.Routes, cart.Sessions = "cart", nil, &holdfast.Sessions{Mode: holdfast.SharedSessions, Store: sharedURL, Env: []string{"REDIS_URL"}}
	plain.Name, plain.Routes = "plain", nil
	_, err := c.Deploy(ctx, holdfast.Deployment{Name: "kept", Services: []holdfast.Spec{rooms, cart, plain}}, false)
	check(t, err)
	for v, err := range c.WatchApp(ctx, "kept", 0) {
		check(t, err)
		if len(v.Services) == 3 && v.Services[0].Ready == 1 && v.Services[1].Ready == 1 && v.Services[2].Ready == 2 {
			break
		}
	}
	replicas, err := c.Replicas(ctx, "kept", "rooms", false)
	check(t, err)
	first, second := replicas[0].ID, replicas[1].ID
	book, err := ownership.Open(ownedURL, time.Hour)
	check(t, err)
	defer book.Close()
	for _, name := range []string{"a b/c", "lobby"} {
		claim, err := book.Claim(ctx, name, first, 0)
		check(t, err)
		check(t, book.Save(ctx, name, first, claim.Epoch, []byte("state of "+name)))
	}

	all, err := c.ServiceSessions(ctx, "kept", "rooms", first, time.Time{}, 10)
	check(t, err)
	if len(all) != 2 || all[0].Owner != first || all[0].Bytes == 0 || all[0].State != nil {
		t.Errorf("the sessions of %s are %+v", first, all)
	}
	if late, err := c.ServiceSessions(ctx, "kept", "rooms", "", time.Now().Add(2*time.Hour), 10); err != nil || len(late) != 0 {
		t.Errorf("sessions that die later are %+v, %v", late, err)
	}
	moved, err := c.MoveSession(ctx, "kept", "rooms", "a b/c", "")
	check(t, err)
	if moved.Owner != second || moved.Epoch <= all[0].Epoch {
		t.Errorf("moved to %+v, want %s", moved, second)
	}
	one, err := c.Session(ctx, "kept", "rooms", "a b/c")
	check(t, err)
	if len(one) != 1 || one[0].Owner != second || string(one[0].State[0]) != "state of a b/c" {
		t.Errorf("the session is %+v", one)
	}
	if done, err := c.DrainSessions(ctx, "kept", "rooms", second, false); err != nil || done.Moved != 1 {
		t.Errorf("drained %+v, %v", done, err)
	}
	if _, err := c.MoveSession(ctx, "kept", "rooms", "lobby", ""); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("a move to a replica that was drained: %v", err)
	}
	if done, err := c.DrainSessions(ctx, "kept", "rooms", second, true); err != nil || done.Moved != 0 {
		t.Errorf("undone %+v, %v", done, err)
	}
	if moved, err := c.MoveSession(ctx, "kept", "rooms", "lobby", ""); err != nil || moved.Owner != second {
		t.Errorf("moved to %+v, %v", moved, err)
	}

	dump, err := c.ExportSessions(ctx, "kept", "rooms")
	check(t, err)
	text, err := io.ReadAll(dump)
	check(t, err)
	dump.Close()
	if n, err := ownership.CheckDump(bytes.NewReader(text)); err != nil || n != 2 {
		t.Errorf("the dump has %d, %v: %s", n, err, text)
	}
	if done, err := c.ImportSessions(ctx, "kept", "rooms", bytes.NewReader(text), false); err != nil || done.Existing != 2 {
		t.Errorf("imported what is there: %+v, %v", done, err)
	}
	if done, err := c.ImportSessions(ctx, "kept", "cart", bytes.NewReader(text), false); err != nil || done.Read != 2 || done.Existing != 0 {
		t.Errorf("imported elsewhere: %+v, %v", done, err)
	}

	for what, c := range map[string]struct{ got, want error }{
		"a session that is not there":  {failed(c.Session(ctx, "kept", "rooms", "none")), holdfast.ErrNotFound},
		"a key that is not there":      {failed(c.Session(ctx, "kept", "cart", "none")), holdfast.ErrNotFound},
		"a service that is not there":  {failed(c.Session(ctx, "kept", "romms", "x")), holdfast.ErrNotFound},
		"a service without sessions":   {failed(c.Session(ctx, "kept", "plain", "x")), holdfast.ErrUnsupported},
		"a move to no replica":         {failed(c.MoveSession(ctx, "kept", "rooms", "lobby", "nobody")), holdfast.ErrInvalid},
		"a move of a shared session":   {failed(c.MoveSession(ctx, "kept", "cart", "x", "")), holdfast.ErrUnsupported},
		"a drain of shared sessions":   {failed(c.DrainSessions(ctx, "kept", "cart", "x", false)), holdfast.ErrUnsupported},
		"a drain of no replica":        {failed(c.DrainSessions(ctx, "kept", "rooms", "nobody", false)), holdfast.ErrNotFound},
		"owners of shared sessions":    {failed(c.ServiceSessions(ctx, "kept", "cart", "x", time.Time{}, 1)), holdfast.ErrInvalid},
		"an import of what is no dump": {failed(c.ImportSessions(ctx, "kept", "rooms", bytes.NewReader(text[:len(text)-9]), false)), holdfast.ErrInvalid},
	} {
		if !errors.Is(c.got, c.want) {
			t.Errorf("%s: %v, want %v", what, c.got, c.want)
		}
	}
	_, err = c.Down(ctx, "kept", nil, false)
	check(t, err)
}

func failed[T any](_ T, err error) error { return err }
