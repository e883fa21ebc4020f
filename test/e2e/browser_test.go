package e2e

import (
	"context"
	"errors"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"

	"github.com/holdfast/holdfast/test/consoletest"
	"github.com/holdfast/holdfast/test/netlab"
	"github.com/holdfast/holdfast/test/testenv"
)

// browser is a headless Chromium, with a page of the arena.
type browser struct {
	t    *testing.T
	page context.Context
	down map[string]bool // keys
}

// seen is the page's state.
type seen struct {
	Opened        int // WebSockets
	Server, Epoch string
	Me            struct {
		At    struct{ X, Y float64 }
		Score int
	}
	Coins []struct{ X, Y float64 }
}

// browse opens the arena through a node's gateway.
func browse(t *testing.T, n *netlab.Node, room string) *browser {
	t.Helper()
	path := testenv.Program(t, "chromium")
	allocated, end := chromedp.NewExecAllocator(t.Context(), append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(path), chromedp.NoSandbox, chromedp.Flag("disable-dev-shm-usage", true))...)
	t.Cleanup(end)
	page, close := chromedp.NewContext(allocated)
	t.Cleanup(close)
	b := &browser{t, page, map[string]bool{}}
	if err := chromedp.Do(page); err != nil { // starts the browser
		t.Fatalf("browser: %v", err)
	}
	run(b, chromedp.Navigate("http://"+consoletest.Forward(t, n.Dial, "127.0.0.1:80")+"/arena/?name=ada&room="+room))
	n.Eventually(time.Minute, "the player is in the room", func() error {
		_, err := b.look()
		return err
	})
	return b
}

func run[T any](b *browser, a chromedp.Action[T]) T {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.page, time.Minute)
	defer cancel()
	v, err := chromedp.Run(ctx, a)
	if err != nil {
		b.t.Fatalf("browser: %v", err)
	}
	return v
}

func (b *browser) look() (seen, error) {
	b.t.Helper()
	if !run(b, chromedp.Evaluate[bool]("typeof scene == 'object'")) {
		return seen{}, errors.New("the page shows nothing yet")
	}
	return run(b, chromedp.Evaluate[seen]("({Opened: opened, Server: scene.Server, Epoch: scene.Epoch, Me: scene.Players[me], Coins: scene.Coins})")), nil
}

// press holds down exactly these keys.
func (b *browser) press(keys ...string) {
	b.t.Helper()
	want := map[string]bool{}
	for _, k := range keys {
		want[k] = true
	}
	for _, k := range []string{"w", "a", "s", "d"} {
		if b.down[k] == want[k] {
			continue
		}
		event := input.DispatchKeyEventParams{Type: input.DispatchKeyEventTypeKeyUp, Key: k}
		if want[k] {
			event.Type = input.DispatchKeyEventTypeKeyDown
		}
		run(b, chromedp.Func(func(ctx context.Context, t *chromedp.Target) error {
			_, err := cdp.Call(ctx, t, input.DispatchKeyEvent, event)
			return err
		}))
	}
	b.down = want
}

// plays chases coins until the score increases under an epoch other than from. The epoch identifies
// a new owner, whose server may have the same name. The page must not reconnect its WebSocket, and
// the player must not lose anything.
func (b *browser) plays(on *netlab.Node, from string) seen {
	b.t.Helper()
	begin, _ := b.look()
	last := begin
	on.Eventually(time.Minute, "the game goes on in the browser", func() error {
		now, err := b.look()
		if err != nil {
			return err
		}
		if now.Opened != 1 || now.Me.Score < last.Me.Score {
			b.t.Fatalf("the page has opened %d WebSockets and shows %d coins after %d", now.Opened, now.Me.Score, last.Me.Score)
		}
		last = now
		x, y, nearest := 0.0, 0.0, math.Inf(1)
		for _, c := range now.Coins {
			if d := math.Hypot(c.X-now.Me.At.X, c.Y-now.Me.At.Y); d < nearest {
				x, y, nearest = c.X-now.Me.At.X, c.Y-now.Me.At.Y, d
			}
		}
		var keys []string
		for key, far := range map[string]float64{"a": -x, "d": x, "w": -y, "s": y} {
			if far > 12 {
				keys = append(keys, key)
			}
		}
		b.press(keys...)
		if now.Epoch == from || now.Me.Score == begin.Me.Score {
			return fmt.Errorf("%d coins at %s", now.Me.Score, now.Server)
		}
		return nil
	})
	return last
}

// A browser plays through one of three nodes. The room's server is killed, and then its node loses
// power. The page keeps its WebSocket and its score.
func TestTheArenaInABrowser(t *testing.T) {
	variantOf(t, TestTheArenaPlaysOn)
	s := three(t)
	a := deploy(t, s.Nodes[0], arena(t, 4))
	a.waitReady("arena", 4)
	a.threeKeepSessions()
	b := browse(t, s.Nodes[0], "lobby")
	at := func(server string) (replica, node string) {
		for _, r := range a.ready("arena") {
			if fmt.Sprintf("arena-%d", r.Slot) == server {
				return r.ID, r.Node
			}
		}
		t.Fatalf("no replica is %s", server)
		return "", ""
	}
	now := b.plays(s.Nodes[0], "")
	replica, _ := at(now.Server)
	a.run("kill", replica)
	now = b.plays(s.Nodes[0], now.Epoch)
	for range 20 { // until the room and the browser's gateway are on different nodes
		replica, node := at(now.Server)
		if lost, _ := nodeOf(t, s, node); lost != s.Nodes[0] {
			begin := time.Now()
			lost.PowerOff()
			now = b.plays(s.Nodes[0], now.Epoch)
			t.Logf("the room's node lost its power; the next coin was collected at %s after %s", now.Server, time.Since(begin).Round(time.Millisecond))
			return
		}
		a.run("kill", replica)
		now = b.plays(s.Nodes[0], now.Epoch)
	}
	t.Error("the room stays on the node of the browser's gateway")
}
