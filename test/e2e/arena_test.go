package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/holdfast/holdfast/test/netlab"
)

// arena returns a Compose file with only the arcade's arena service.
func arena(t netlab.TB, replicas int) string {
	t.Helper()
	return fmt.Sprintf(`name: arcade
services:
  arena:
    x-holdfast:
      go: {dir: "%s/examples", package: ./arcade/arena}
      kind: stateless
      route: {path: /arena, port: 8080}
      sessions: {mode: owned, by: {query: room}, ttl: 1h, resume: true}
      health:
        readiness: {http: {port: 8080, path: /healthz}, interval: 200ms, timeout: 1s, retries: 3, start_interval: 5ms}
    stop_grace_period: 5s
    deploy: {replicas: %d, update_config: {monitor: 1s}}
`, repository(t), replicas)
}

// scene is what a player of the arena sees.
type scene struct {
	Players map[string]struct {
		At    struct{ X, Y float64 }
		Score int
	}
	Coins         []struct{ X, Y float64 }
	Server, Epoch string
}

// gamer is a bot that chases the nearest coin in one room. It uses one WebSocket and never
// reconnects.
type gamer struct {
	app
	id   string
	conn *websocket.Conn

	mu     sync.Mutex
	seen   scene
	scenes int
	gap    time.Duration // longest interval between two scenes
	err    error
}

func newGamer(a app, room, id string) *gamer {
	a.T.Helper()
	g := &gamer{app: a, id: id}
	a.Eventually(time.Minute, "the player is in the room", func() (err error) {
		g.conn, _, err = websocket.Dial(a.T.Context(), "ws://127.0.0.1/arena/ws?room="+room+"&player="+id+"&name="+id,
			&websocket.DialOptions{HTTPClient: &http.Client{Transport: a.Client().Transport}})
		return err
	})
	go g.play(a.T.Context())
	a.T.Cleanup(func() { g.conn.CloseNow() })
	return g
}

func (g *gamer) play(ctx context.Context) {
	last := time.Now()
	for {
		_, text, err := g.conn.Read(ctx)
		var next scene
		if err == nil {
			err = json.Unmarshal(text, &next)
		}
		g.mu.Lock()
		if err != nil {
			g.err = err
			g.mu.Unlock()
			return
		}
		before, joined := g.seen.Players[g.id] // the first scenes can precede the join
		now := next.Players[g.id]
		if far := math.Hypot(now.At.X-before.At.X, now.At.Y-before.At.Y); joined && (now.Score < before.Score || far > 250) {
			g.T.Errorf("%s went from %v to %v at %s", g.id, before, now, next.Server)
		}
		if g.scenes > 0 {
			g.gap = max(g.gap, time.Since(last))
		}
		last = time.Now()
		g.seen, g.scenes = next, g.scenes+1
		g.mu.Unlock()
		g.run(ctx, next)
	}
}

// run heads for the nearest coin.
func (g *gamer) run(ctx context.Context, s scene) {
	me, nearest, way := s.Players[g.id].At, math.Inf(1), struct{ X, Y float64 }{1, 0}
	for _, c := range s.Coins {
		if d := math.Hypot(c.X-me.X, c.Y-me.Y); d < nearest {
			nearest, way.X, way.Y = d, c.X-me.X, c.Y-me.Y
		}
	}
	text, _ := json.Marshal(map[string]any{"Move": way})
	g.conn.Write(ctx, websocket.MessageText, text)
}

func (g *gamer) state() (server string, score, scenes int, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.seen.Server, g.seen.Players[g.id].Score, g.scenes, g.err
}

// waitResumed waits until the player receives scenes and scores again on a server other than from, and
// returns that server.
func (g *gamer) waitResumed(from string) string {
	g.T.Helper()
	_, score, scenes, _ := g.state()
	server := ""
	g.Eventually(time.Minute, g.id+" plays on", func() error {
		var more, seen int
		var err error
		switch server, more, seen, err = g.state(); {
		case err != nil:
			g.T.Fatalf("%s lost its WebSocket: %v", g.id, err)
		case server == from || more <= score || seen <= scenes:
			return fmt.Errorf("at %s, %d coins, %d scenes", server, more, seen)
		}
		return nil
	})
	return server
}

// The game continues over the same WebSockets, with scores and positions intact, when the room's
// server is killed, frozen, or stopped gracefully.
func TestTheArenaPlaysOn(t *testing.T) {
	a := deploy(t, started(t), arena(t, 3))
	a.waitReady("arena", 3)
	players := []*gamer{newGamer(a, "lobby", "ada"), newGamer(a, "lobby", "bob"), newGamer(a, "cellar", "eve")}
	at := players[0].waitResumed("")
	if other := players[1].waitResumed(""); other != at {
		t.Errorf("one room is at %s and %s", at, other)
	}
	players[2].waitResumed("")
	owner := func(server string) string {
		for _, r := range a.ready("arena") {
			if fmt.Sprintf("arena-%d", r.Slot) == server {
				return r.ID
			}
		}
		t.Fatalf("no replica is %s", server)
		return ""
	}
	stopped := ""
	for _, fault := range []struct {
		what string
		do   func(replica string)
	}{
		{"killed", func(id string) { a.run("kill", id) }},
		{"stopped in its tracks", func(id string) { a.run("kill", "--signal", "STOP", id); stopped = id }},
		{"to end", func(string) { a.run("scale", "arena=1") }},
	} {
		if stopped != "" { // it resumes, believing that it still owns the room
			a.run("kill", "--signal", "CONT", stopped)
			stopped = ""
		}
		a.waitReady("arena", 3)
		for _, p := range players {
			p.mu.Lock()
			p.gap = 0
			p.mu.Unlock()
		}
		server, _, _, _ := players[0].state()
		id := owner(server)
		fault.do(id)
		if fault.what == "to end" {
			server = ""
		}
		players[0].waitResumed(server)
		players[1].waitResumed(server)
		players[2].waitResumed("")
		for _, p := range players {
			p.mu.Lock()
			t.Logf("the room's server is %s: the longest that %s saw nothing is %s", fault.what, p.id, p.gap)
			p.mu.Unlock()
		}
	}
}
