package session

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/internal/session/resp"
	"github.com/holdfast/holdfast/test/testenv"
)

// serve returns the address of a server with one service, "app", whose password is "secret".
func serve(t testing.TB, change func(*Service)) string {
	t.Helper()
	return serveOn(t, nil, change)
}

// serveOn is serve with a log.
func serveOn(t testing.TB, connect func(*keyspace.Space) (Log, error), change func(*Service)) string {
	t.Helper()
	s, err := New(Config{Loops: 2})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	svc := Service{Name: "app", Passwords: []string{"secret"}}
	if change != nil {
		change(&svc)
	}
	if err := s.Open(svc, connect); err != nil {
		t.Fatal(err)
	}
	at, err := s.Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return at.String()
}

// redis returns the address of a real Redis.
func redis(t testing.TB, flags ...string) string {
	t.Helper()
	path := testenv.Program(t, "redis-server")
	port := fmt.Sprint(testenv.Port(t))
	cmd := exec.Command(path, append([]string{"--port", port, "--save", "", "--dir", t.TempDir(), "--bind", "127.0.0.1"}, flags...)...)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	for deadline := time.Now().Add(time.Minute); ; {
		c, err := net.Dial("tcp", "127.0.0.1:"+port)
		if err == nil {
			c.Close()
			return "127.0.0.1:" + port
		}
		if time.Now().After(deadline) {
			t.Fatalf("redis-server does not listen: %v", err)
		}
	}
}

// client speaks the protocol and shows replies as redis-cli would, on one line.
type client struct {
	t testing.TB
	net.Conn
	in *bufio.Reader
}

func dial(t testing.TB, addr string, password string) *client {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(2 * time.Minute))
	cl := &client{t, c, bufio.NewReader(c)}
	if password != "" {
		cl.expect("OK", "AUTH", password)
	}
	return cl
}

func (c *client) send(args ...string) {
	c.t.Helper()
	out := resp.AppendArray(nil, len(args))
	for _, a := range args {
		out = resp.AppendBulk(out, a)
	}
	if _, err := c.Write(out); err != nil {
		c.t.Fatalf("send %q: %v", args, err)
	}
}

func (c *client) do(args ...string) string {
	c.t.Helper()
	c.send(args...)
	return c.reply()
}

func (c *client) expect(want string, args ...string) {
	c.t.Helper()
	if got := c.do(args...); got != want {
		c.t.Errorf("%q: %s, want %s", args, got, want)
	}
}

func (c *client) reply() string {
	c.t.Helper()
	s, err := c.read()
	if err != nil {
		c.t.Fatalf("read reply: %v", err)
	}
	return s
}

func (c *client) read() (string, error) {
	line, err := c.in.ReadString('\n')
	if err != nil {
		return "", err
	}
	line = strings.TrimSuffix(line, "\r\n")
	rest := line[1:]
	n, _ := strconv.Atoi(rest)
	switch line[0] {
	case '+', '-':
		return rest, nil
	case ':', ',', '#':
		return line[:1] + rest, nil
	case '_':
		return "null", nil
	case '$':
		if n < 0 {
			return "null", nil
		}
		b := make([]byte, n+2)
		if _, err := io.ReadFull(c.in, b); err != nil {
			return "", err
		}
		return fmt.Sprintf("%q", b[:n]), nil
	case '*', '~', '%', '>':
		if n < 0 {
			return "null", nil
		}
		if line[0] == '%' {
			n *= 2
		}
		parts := make([]string, n)
		for i := range parts {
			if parts[i], err = c.read(); err != nil {
				return "", err
			}
		}
		kind := ""
		if line[0] != '*' {
			kind = line[:1]
		}
		return kind + "[" + strings.Join(parts, " ") + "]", nil
	}
	return "", fmt.Errorf("reply of unknown kind: %q", line)
}

// wire connects the groups of nodes in one process.
type wire struct {
	mu     sync.Mutex
	groups map[uint64]*raftgroup.Group
}

// SendSnapshot implements raftgroup.Transport.
func (w *wire) SendSnapshot(_ context.Context, node uint64, m *raftpb.Message, save func(io.Writer) error) error {
	var data bytes.Buffer
	if err := save(&data); err != nil {
		return err
	}
	m.Snapshot.Data = data.Bytes()
	w.Send(node, []*raftpb.Message{m})
	return nil
}

// Send implements raftgroup.Transport.
func (w *wire) Send(node uint64, messages []*raftpb.Message) {
	w.mu.Lock()
	g := w.groups[node]
	w.mu.Unlock()
	if g == nil {
		return
	}
	var all []*raftpb.Message
	for _, m := range messages {
		all = append(all, proto.Clone(m).(*raftpb.Message))
	}
	g.Step(all)
}

// join returns the connect function that adds node id to the group of voters.
func (w *wire) join(t testing.TB, id uint64, dir string, voters ...uint64) func(*keyspace.Space) (Log, error) {
	return w.joinAt(t, time.Now, id, dir, voters...)
}

// joinAt is join for a node with a clock of its own.
func (w *wire) joinAt(t testing.TB, now func() time.Time, id uint64, dir string, voters ...uint64) func(*keyspace.Space) (Log, error) {
	return func(space *keyspace.Space) (Log, error) {
		g, err := raftgroup.Start(raftgroup.Config{ID: id, Voters: voters, Dir: dir, Space: space, Transport: w, Now: now})
		if err != nil {
			return nil, err
		}
		t.Cleanup(func() { _ = g.Close() })
		w.mu.Lock()
		defer w.mu.Unlock()
		w.groups[id] = g
		return g, nil
	}
}
