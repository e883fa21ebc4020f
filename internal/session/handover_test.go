package session

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// Clients are handed over in mid-operation and continue on the new server.
func TestHandoverKeepsClients(t *testing.T) {
	var servers [2]*Server
	for i := range servers {
		s, err := New(Config{Loops: 2 - i})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.Close)
		if err := s.Open(Service{Name: "app", Passwords: []string{"secret"}}, nil); err != nil {
			t.Fatal(err)
		}
		servers[i] = s
	}
	serving, end := context.WithCancel(t.Context())
	at, err := servers[0].Listen(serving, "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	connect := func() *client { return dial(t, at.String(), "secret") }
	stranger := dial(t, at.String(), "")
	third := connect()
	if got := third.do("HELLO", "3", "SETNAME", "ann"); !strings.HasPrefix(got, "%[") {
		t.Fatal(got)
	}
	third.expect("OK", "SELECT", "5")
	id := third.do("CLIENT", "ID")
	subscriber := connect()
	subscriber.do("SUBSCRIBE", "news")
	buyer := connect()
	buyer.expect("OK", "WATCH", "cart")
	buyer.expect("OK", "MULTI")
	buyer.expect("QUEUED", "SET", "cart", "full")
	spoilt := connect()
	spoilt.expect("OK", "MULTI")
	spoilt.do("GET")
	reader := connect()
	reader.send("XREAD", "BLOCK", "0", "STREAMS", "s", "$")
	reader.send("PING")
	half := connect()
	if _, err := fmt.Fprint(half, "PING\r\nSET a "); err != nil {
		t.Fatal(err)
	}
	if got := half.reply(); got != "PONG" {
		t.Fatal(got)
	}
	large := connect()
	if _, err := fmt.Fprintf(large, "PING\r\n*2\r\n$4\r\nECHO\r\n$%d\r\n%s", 2*maxHandoverBuffer, strings.Repeat("x", 2*maxHandoverBuffer-1)); err != nil {
		t.Fatal(err)
	}
	large.reply()
	third.expect("[]", "PUBSUB", "CHANNELS", "other") // by now the other clients' input has been read

	end()
	var mu sync.Mutex
	var left []ConnState
	servers[0].Handover(t.Context(), func(b ConnState) {
		mu.Lock()
		defer mu.Unlock()
		if b.FD, err = unix.FcntlInt(uintptr(b.FD), unix.F_DUPFD_CLOEXEC, 0); err != nil {
			t.Error(err)
		}
		left = append(left, b)
	})
	if len(left) != 7 {
		t.Errorf("%d connections were left", len(left))
	}
	servers[1].Adopt(left)

	if got := stranger.do("PING"); !strings.HasPrefix(got, "NOAUTH") {
		t.Errorf("one that has told no password: %s", got)
	}
	stranger.expect("OK", "AUTH", "secret")
	third.expect(id, "CLIENT", "ID")
	third.expect(`"ann"`, "CLIENT", "GETNAME")
	third.expect("null", "GET", "nothing")
	if got := third.do("CLIENT", "INFO"); !strings.Contains(got, " db=5 ") || !strings.Contains(got, " resp=3 ") {
		t.Error(got)
	}
	stranger.expect(":1", "PUBLISH", "news", "good")
	if got := subscriber.reply(); got != `["message" "news" "good"]` {
		t.Errorf("a subscriber: %s", got)
	}
	buyer.expect(`[OK]`, "EXEC")
	if got := spoilt.do("EXEC"); !strings.HasPrefix(got, "EXECABORT") {
		t.Errorf("a transaction that was spoilt: %s", got)
	}
	stranger.expect(`"1-1"`, "XADD", "s", "1-1", "f", "v")
	if got := reader.reply(); got != `[["s" [["1-1" ["f" "v"]]]]]` {
		t.Errorf("one that waited for a stream: %s", got)
	}
	if got := reader.reply(); got != "PONG" {
		t.Errorf("and asked more: %s", got)
	}
	if _, err := fmt.Fprint(half, "b\r\n"); err != nil {
		t.Fatal(err)
	}
	if got := half.reply(); got != "OK" {
		t.Errorf("half a command: %s", got)
	}
	if got, err := large.read(); err == nil {
		t.Errorf("more than can be left: %s", got)
	}
}
