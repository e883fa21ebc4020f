package sessionproc

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/session"
	"github.com/holdfast/holdfast/test/testenv"
)

func TestAwaitNeedsListenerAndKeyspace(t *testing.T) {
	addr := fmt.Sprint("127.0.0.1:", testenv.Port(t))
	s, err := session.New(session.Config{Loops: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	waits := func(when string) {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if await(ctx, addr, "secret") == nil {
			t.Errorf("it does not wait %s", when)
		}
	}
	waits("before the store listens")
	if _, err := s.Listen(t.Context(), addr); err != nil {
		t.Fatal(err)
	}
	waits("before the store knows the password")
	done := make(chan error)
	go func() { done <- await(t.Context(), addr, "secret") }()
	if err := s.Open(session.Service{Name: "app", Passwords: []string{"secret"}}, nil); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Error(err)
	}
}
