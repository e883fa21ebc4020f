package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

// counting returns a Compose file for the test server with a counter in each owned session.
func counting(t netlab.TB, replicas int, more string) string {
	t.Helper()
	return fmt.Sprintf(`name: shop
services:
  web:
    x-holdfast:
      go: {dir: %q, package: ./test/e2e/server}
      kind: stateless
      route: {path: /, port: 8080}
      health: {readiness: {http: {port: 8080, path: /healthz}, interval: 200ms, timeout: 1s, retries: 3, start_interval: 5ms}}
      sessions: owned
%s
    environment: [VERSION=one]
    stop_grace_period: 5s
    deploy: {replicas: %d, update_config: {monitor: 1s}}
`, repository(t), more, replicas)
}

// player increments its own session's counter.
type player struct {
	app
	client *http.Client
	n      int    // the last count received
	host   string // the host that responded
	epoch  string
}

func newPlayer(a app) *player {
	a.T.Helper()
	jar, err := cookiejar.New(nil)
	if err != nil {
		a.T.Fatal(err)
	}
	p := &player{app: a, client: a.Client()}
	p.client.Jar = jar
	return p
}

// counts increments the counter and checks that it grew by one.
func (p *player) counts() error {
	last := p.n
	err := p.ask()
	if err == nil && p.n != last+1 {
		p.T.Errorf("the session has counted to %d after %d", p.n, last)
	}
	return err
}

// ask increments the session's counter.
func (p *player) ask() error {
	resp, err := p.client.Post("http://127.0.0.1/count", "", nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		text, err := io.ReadAll(io.LimitReader(resp.Body, 200))
		return errors.Join(fmt.Errorf("answered %d: %s", resp.StatusCode, text), err)
	}
	_, err = fmt.Fscan(resp.Body, &p.n, &p.host, &p.epoch)
	return err
}

func (p *player) mustCount() {
	p.T.Helper()
	if err := p.counts(); err != nil {
		p.T.Fatal(err)
	}
}

// again calls do until ended is closed, or do returns false.
func again(ended <-chan struct{}, do func() bool) {
	for {
		select {
		case <-ended:
			return
		default:
		}
		if !do() {
			return
		}
	}
}

// A session's owner serves all of its requests. Sessions move to other replicas when their owner is
// killed, and on scale-in, during which no request fails.
func TestOwnedSessionsMoveToOtherReplicas(t *testing.T) {
	t.Parallel()
	a := deploy(t, started(t), counting(t, 4, ""))
	a.waitReady("web", 4)
	players := make([]*player, 40)
	hosts := map[string]int{}
	for i := range players {
		players[i] = newPlayer(a)
		a.Eventually(time.Minute, "a session begins", players[i].counts)
		first := players[i].host
		for range 3 {
			if players[i].mustCount(); players[i].host != first {
				t.Fatalf("the session went from %s to %s", first, players[i].host)
			}
		}
		hosts[first]++
	}
	if len(hosts) != 4 {
		t.Errorf("all sessions are at %v", hosts)
	}

	var all sync.WaitGroup
	ended := make(chan struct{})
	for _, p := range players {
		all.Go(func() {
			again(ended, func() bool {
				err := p.counts()
				if err != nil {
					t.Errorf("a request failed while replicas were taken away: %v", err)
				}
				return err == nil
			})
		})
	}
	a.run("scale", "web=1")
	a.Eventually(time.Minute, "one replica is left", func() error { return a.counts("web", 1) })
	a.Eventually(time.Minute, "the others are gone", func() error {
		for _, r := range a.replicas("web", true) {
			if r.Desired != holdfast.Run && !r.Status.State.Ended() {
				return fmt.Errorf("%s is %s", r.ID, r.Status.State)
			}
		}
		return nil
	})
	close(ended)
	all.Wait()

	a.run("scale", "web=3")
	a.waitReady("web", 3)
	a.run("kill", a.ready("web")[0].ID)
	for _, p := range players {
		begin := time.Now()
		a.Eventually(time.Minute, "the session goes on", p.counts)
		if took := time.Since(begin); took > time.Second {
			t.Logf("a session waited %s", took)
		}
	}
	if out := a.run("sessions", "ls"); !strings.Contains(out, "shop/web") {
		t.Errorf("sessions ls: %s", out)
	}
}

// The owner is frozen during a request, and another replica takes over. When the old owner resumes,
// its save is rejected and its client has been disconnected.
func TestNeverTwoOwnersOfASession(t *testing.T) {
	t.Parallel()
	a := deploy(t, started(t), counting(t, 2, ""))
	a.waitReady("web", 2)
	p := newPlayer(a)
	a.Eventually(time.Minute, "a session begins", p.counts)
	p.mustCount()
	first, epoch := p.host, p.epoch
	var owner string
	for _, r := range a.ready("web") {
		if fmt.Sprintf("web-%d", r.Slot) == first {
			owner = r.ID
		}
	}
	cut, patient := make(chan error, 1), p.client
	go func() {
		resp, err := patient.Post("http://127.0.0.1/count?ms=1500", "", nil)
		if err == nil {
			resp.Body.Close()
			err = fmt.Errorf("answered %d", resp.StatusCode)
		}
		cut <- err
	}()
	a.Eventually(time.Minute, "the request is in flight", func() error {
		if out := a.run("logs", owner); !strings.Contains(out, "waits 1500 ms") {
			return fmt.Errorf("its log: %s", out)
		}
		return nil
	})
	a.run("kill", "--signal", "STOP", owner)
	p.client = &http.Client{Transport: p.client.Transport, Jar: p.client.Jar, Timeout: time.Second} // with a short timeout
	a.Eventually(time.Minute, "another replica is the owner", p.counts)
	if p.host == first || p.epoch == epoch {
		t.Errorf("the session is still at %s in epoch %s", p.host, p.epoch)
	}
	if err := <-cut; !strings.Contains(err.Error(), "answered 502") {
		t.Errorf("the client of the first owner: %v", err)
	}
	a.run("kill", "--signal", "CONT", owner)
	a.Eventually(time.Minute, "the first owner is refused", func() error {
		out := a.run("logs", owner)
		if !strings.Contains(out, "in epoch "+epoch+": 409 Conflict") {
			return fmt.Errorf("its log: %s", out)
		}
		return nil
	})
	p.mustCount()
}

// 5,000 sessions scale a service up. It is then scaled in under load: no session is lost and no
// request fails.
func TestScaleInLosesNoSession(t *testing.T) {
	variantOf(t, TestOwnedSessionsMoveToOtherReplicas)
	aiming := func(at int) string {
		return counting(t, 2, fmt.Sprintf("      scale: {min: 2, max: 10, target: {sessions: %d}, window: 2s, burst: 500ms, down: 1s}", at))
	}
	a := deploy(t, started(t), aiming(400))
	a.waitReady("web", 2)
	const sessions, workers = 5000, 64
	var players [workers][]*player
	each := func(do func(p *player) error) (failed int) {
		var mu sync.Mutex
		var all sync.WaitGroup
		for i := range workers {
			all.Go(func() {
				for _, p := range players[i] {
					if err := do(p); err != nil {
						mu.Lock()
						if failed++; failed < 5 {
							t.Errorf("a request failed: %v", err)
						}
						mu.Unlock()
					}
				}
			})
		}
		all.Wait()
		return failed
	}
	transport := a.Client().Transport
	for i := range sessions {
		p := newPlayer(a)
		p.client.Transport = transport
		players[i%workers] = append(players[i%workers], p)
	}
	a.Eventually(time.Minute, "a session begins", players[0][0].counts)
	begin := time.Now()
	each((*player).counts)
	t.Logf("%d sessions began within %s", sessions, time.Since(begin).Round(time.Millisecond))
	a.Eventually(time.Minute, "10 replicas", func() error { return a.atLeast("web", 10) })
	if why := a.run("scale", "--why", "web"); !strings.Contains(why, "sessions of") {
		t.Errorf("scale --why does not say what it scaled by: %s", why)
	}
	each((*player).counts)

	if r := a.Try(a.dir, "up", "--scale", "web=2"); r.Code != 2 || !strings.Contains(r.Err, "is autoscaled") {
		t.Errorf("a number that would not count is not refused: %d, %s", r.Code, r.Err)
	}
	if plan := a.run("plan", "--force-recreate"); !strings.Contains(plan, "sessions of service web (500") { // plus failed first attempts
		t.Errorf("the plan does not say how many sessions there are:\n%s", plan)
	}
	a.write(aiming(4000)) // two replicas are enough for this target
	a.run("up")
	failed, asked := 0, 0
	begin = time.Now()
	for a.counts("web", 2) != nil || asked < 2*sessions {
		failed += each((*player).counts)
		asked += sessions
	}
	t.Logf("10 to 2 replicas, %d sessions: %d of %d requests failed within %s", sessions, failed, asked, time.Since(begin).Round(time.Millisecond))
	if err := a.counts("web", 2); err != nil {
		t.Error(err)
	}
}

// No request fails while sessions are moved and drained under load. Exported sessions can be
// imported into a new deployment.
func TestSessionMoveDrainExportImport(t *testing.T) {
	t.Parallel()
	a := deploy(t, started(t), counting(t, 3, ""))
	a.waitReady("web", 3)
	players := make([]*player, 12)
	for i := range players {
		players[i] = newPlayer(a)
		a.Eventually(time.Minute, "a session begins", players[i].counts)
	}
	var all sync.WaitGroup
	ended := make(chan struct{})
	for _, p := range players {
		all.Go(func() {
			pace := time.NewTicker(20 * time.Millisecond)
			defer pace.Stop()
			for {
				select {
				case <-ended:
					return
				case <-pace.C:
				}
				if err := p.counts(); err != nil {
					t.Errorf("a request failed while sessions moved: %v", err)
					return
				}
			}
		})
	}
	var sessions []api.SessionView
	a.runJSON(&sessions, "sessions", "inspect", "web")
	if len(sessions) != len(players) {
		t.Errorf("there are %d sessions", len(sessions))
	}
	for _, s := range sessions {
		var moved api.SessionView
		if a.runJSON(&moved, "sessions", "move", "web", s.Name); moved.Owner == s.Owner || moved.Epoch <= s.Epoch {
			t.Errorf("%+v was moved to %+v", s, moved)
		}
	}
	for range 3 {
		drained := a.ready("web")[0].ID
		a.run("sessions", "drain", drained)
		a.runJSON(&sessions, "sessions", "inspect", "web", "--replica", drained)
		if len(sessions) > 0 {
			t.Errorf("after a drain there are %+v", sessions)
		}
		a.run("sessions", "drain", "--undo", drained)
	}
	close(ended)
	all.Wait()

	dump := filepath.Join(t.TempDir(), "sessions")
	a.run("sessions", "export", "web", dump)
	a.run("down")
	a.run("up")
	a.waitReady("web", 3)
	a.run("sessions", "import", "web", dump)
	for _, p := range players {
		a.Eventually(time.Minute, "the session goes on", p.counts)
	}
	if out := a.run("sessions", "top", "--once"); !strings.Contains(out, "shop/web") {
		t.Errorf("sessions top: %s", out)
	}
}

// UDP clients increment sessions named in their datagrams while one replica is killed and others
// are scaled in. Each session continues on another replica, with all acknowledged writes, over the
// same client socket.
func TestDatagramSessionsOutliveTheirReplicas(t *testing.T) {
	a := deploy(t, started(t), fmt.Sprintf(`name: shop
services:
  web:
    ports: ["5354:5354/udp"]
    x-holdfast:
      go: {dir: %q, package: ./test/e2e/server}
      kind: stateless
      health: {readiness: {http: {port: 8080, path: /healthz}, interval: 200ms, timeout: 1s, retries: 3, start_interval: 5ms}}
      sessions: {mode: owned, by: {token: {at: 1, bytes: 8}}}
    environment: [VERSION=one]
    stop_grace_period: 5s
    deploy: {replicas: 4, update_config: {monitor: 1s}}
`, repository(t)))
	a.waitReady("web", 4)
	clients := make([]*datagramClient, 20)
	hosts := map[string]bool{}
	for i := range clients {
		clients[i] = newDatagramClient(a, fmt.Sprintf("room%04d", i))
		a.Eventually(time.Minute, "a session begins", clients[i].counts)
		hosts[clients[i].host] = true
	}
	if len(hosts) != 4 {
		t.Errorf("all sessions are at %v", hosts)
	}
	var all sync.WaitGroup
	ended := make(chan struct{})
	for _, c := range clients {
		all.Go(func() {
			again(ended, func() bool {
				a.Eventually(time.Minute, "the session goes on", c.counts)
				return true
			})
		})
	}
	victim := a.ready("web")[0]
	a.run("kill", victim.ID)
	a.waitReady("web", 4)
	a.run("scale", "web=1")
	a.Eventually(time.Minute, "one replica is left", func() error { return a.counts("web", 1) })
	close(ended)
	all.Wait()
	hosts = map[string]bool{}
	for _, c := range clients {
		a.Eventually(time.Minute, "the session goes on", c.counts)
		hosts[c.host] = true
		t.Logf("%s has counted to %d; the longest that it heard nothing was %s", c.room, c.n, c.longest.Round(time.Millisecond))
	}
	if len(hosts) != 1 {
		t.Errorf("all sessions are at %v", hosts)
	}
}

// datagramClient counts in the session of a room.
type datagramClient struct {
	app
	room    string
	conn    net.Conn
	n       int // the last count received
	host    string
	heard   time.Time
	longest time.Duration // longest time without a response
}

func newDatagramClient(a app, room string) *datagramClient {
	a.T.Helper()
	conn, err := a.Dial(a.T.Context(), "udp", "127.0.0.1:5354")
	if err != nil {
		a.T.Fatal(err)
	}
	a.T.Cleanup(func() { conn.Close() })
	return &datagramClient{app: a, room: room, conn: conn}
}

// counts increments the counter and checks that it grew. It may grow by more than one, because a
// datagram whose response was lost may have been applied.
func (c *datagramClient) counts() error {
	if err := c.conn.SetDeadline(time.Now().Add(200 * time.Millisecond)); err != nil {
		return err
	}
	if _, err := c.conn.Write([]byte("c" + c.room)); err != nil {
		return err
	}
	buf := make([]byte, 200)
	n, err := c.conn.Read(buf)
	if err != nil {
		return err
	}
	last, epoch := c.n, 0
	if _, err := fmt.Sscan(string(buf[:n]), &c.n, &c.host, &epoch); err != nil {
		return err
	}
	if c.n <= last {
		c.T.Errorf("the session has counted to %s after %d", buf[:n], last)
	}
	if !c.heard.IsZero() {
		c.longest = max(c.longest, time.Since(c.heard))
	}
	c.heard = time.Now()
	return nil
}
