package e2e

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/test/netlab"
	"github.com/holdfast/holdfast/test/npmtest"
)

// exampleFile returns the Compose file of an example, with replacements.
func exampleFile(t *testing.T, name string, oldnew ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(repository(t), "examples", name, "compose.yaml"))
	for i := 0; err == nil && i < len(oldnew); i += 2 {
		if !strings.Contains(string(text), oldnew[i]) {
			err = fmt.Errorf("examples/%s does not contain %q", name, oldnew[i])
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return strings.NewReplacer(oldnew...).Replace(string(text))
}

func (a app) allocate(args ...string) (server api.GameServer) {
	a.T.Helper()
	a.runJSON(&server, append([]string{"fleet", "allocate"}, args...)...)
	return server
}

// fleetBecomes waits until the servers of a fleet are as listed, in any order: each by its allocation or as "ready", and its release.
func (a app) fleetBecomes(service string, want ...string) {
	a.T.Helper()
	slices.Sort(want)
	a.becomes("fleet "+service, strings.Join(want, ", "), func() (string, error) {
		var got []string
		for _, r := range a.service(service).Replicas {
			state := string(r.Status.State)
			switch {
			case r.Status.State.Ended():
				continue
			case !r.Status.Ready:
			case r.Allocation != nil && r.Allocation.Automatic():
				state = "auto"
			case r.Allocation != nil:
				state = r.Allocation.ID
			case r.Reserved():
				state = "reserved"
			default:
				state = "ready"
			}
			got = append(got, fmt.Sprint(state, " r", r.Release))
		}
		slices.Sort(got)
		return strings.Join(got, ", "), nil
	})
}

func gamePort(n *netlab.Node, server api.GameServer) netip.AddrPort {
	return netip.AddrPortFrom(n.Address(), server.Ports[0].Port)
}

func TestFleets(t *testing.T) {
	t.Parallel()
	npmtest.OnPath(t)
	s := netlab.Cluster(t, 3)
	s.StartAgents()
	nodes, home := slices.Clone(s.Nodes), netlab.New(t, "players")
	s.Attach(home)
	teeworldsFleet(t, nodes, home)
	agonesFleet(t, nodes, home)
}

// teeworldsFleet runs examples/teeworlds, whose server has no SDK.
func teeworldsFleet(t *testing.T, nodes []*netlab.Node, home *netlab.Node) {
	file := func(name string) string {
		return exampleFile(t, "teeworlds", "buffer: 2", "buffer: 1\n        join_timeout: 15s\n        idle_timeout: 1s", "8310-8319", "8310-8312",
			`"sv_register 0"`, `"sv_register 0", "sv_name `+name+`"`, "init: true", "init: true\n    deploy: {update_config: {monitor: 1s}}")
	}
	a := deploy(t, nodes[0], file("one"))
	defer a.run("down")
	matchmaker := laptop{home, t.TempDir()}
	matchmaker.join(a.Node, "matchmaker", "--role", "allocator", "--app", "teeworlds")
	matchmaker.ok(matchmaker.home, "context", "use", "matchmaker")

	address := matchmaker.ok(matchmaker.home, "fleet", "allocate", "--id", "final", "--label", "mode=ctf")
	final := app{nodes[1], a.dir}.allocate("--id", "final", "--label", "mode=ctf")
	if want := fmt.Sprintf("udp://%s:%d\n", final.Address, final.Ports[0].Port); address != want {
		t.Fatalf("the request got %q, and its repetition %q", address, want)
	}
	player := joinTeeworlds(home, home.Address(), gamePort(nodes[2], final))
	matchmaker.forbidden("needs the role deployer", a.dir, "fleet", "release", "final")
	matchmaker.forbidden("needs the role viewer", a.dir, "fleet", "ls")
	a.refuses(`has no label "map"`, "fleet", "allocate", "--label", "map=ctf1")
	a.refuses("exists with other parameters", "fleet", "allocate", "--id", "final")
	a.fleetBecomes("ctf", "final r1", "ready r1")

	a.write(file("two"))
	a.run("up")
	a.fleetBecomes("ctf", "final r1", "ready r2")
	node := a.ready("ctf")[0].Node
	a.run("node", "drain", node)
	defer a.run("node", "undrain", node)

	host := nodes[slices.IndexFunc(nodes, func(n *netlab.Node) bool { return n.Address().String() == final.Address })]
	other := app{nodes[(slices.Index(nodes, host)+1)%3], a.dir}
	local := joinTeeworlds(home, home.Address(), gamePort(host, final))
	host.KillAgent()
	other.Eventually(time.Minute, "the node is declared dead", func() error {
		if r := other.Try(a.dir, "fleet", "ls"); !strings.Contains(r.Out, "unreachable") {
			return errors.New(r.Out + r.Err)
		}
		return nil
	})
	host.StartAgain()
	a.fleetBecomes("ctf", "final r1", "ready r2")
	local.awaitKeepalive()
	player.awaitKeepalive()
	local.leave()

	guest := joinTeeworlds(home, home.Address(), netip.AddrPortFrom(nodes[1].Address(), 8311)) // without an allocation
	a.fleetBecomes("ctf", "final r1", "auto r2", "ready r2")
	if shared := a.allocate("--free", "clients=15"); shared.Slot != 2 {
		t.Errorf("15 players got slot %d instead of joining the guest", shared.Slot)
	}
	a.allocate("--id", "no-show")
	a.refuses("all 3 ports of its range are in use", "fleet", "allocate", "--free", "clients=1", "--wait", "0s")
	guest.awaitKeepalive()
	guest.leave()
	a.fleetBecomes("ctf", "final r1", "ready r2")
	a.refuses("was released (no player arrived)", "fleet", "allocate", "--id", "no-show")
	player.awaitKeepalive()
	a.run("fleet", "release", "final")
	a.fleetBecomes("ctf", "ready r2")
}

// agonesFleet runs a server that uses the official Node.js SDK of Agones, and saves its score as a session.
func agonesFleet(t *testing.T, nodes []*netlab.Node, home *netlab.Node) {
	a := deploy(t, nodes[0], fmt.Sprintf(`name: quiz
services:
  room:
    x-holdfast:
      node: %q
      fleet: {sdk: agones, buffer: 0, health_timeout: 10s, counters: {tables: {capacity: 2}}, lists: {players: {capacity: 2}}}
      route: {host: quiz.test, path: /play, port: 8080, tls: local}
      sessions: owned
    ports: ["7000-7001:7654/udp"]
`, filepath.Join(repository(t), "test/e2e/testdata/agones")))
	a.fleetBecomes("room") // scaled to zero
	match := a.allocate("--id", "m1", "--annotation", "map=harbor", "--wait", "2m")
	sdk := dialSDK(home, nodes[1], match)
	a.becomes("the server sees its allocation", "true", func() (string, error) {
		return fmt.Sprint(strings.HasSuffix(sdk.call(`"states"`), `"Ready","Allocated"]`)), nil
	})
	for _, c := range [][2]string{
		{`"path"`, `"/"`},
		{`"getGameServer"`, `["map","harbor"]`},
		{`"getGameServer"`, fmt.Sprintf(`"port":%d`, match.Ports[0].Port)},
		{`"setLabel","round","final"`, `{}`},
		{`"incrementCounter","tables",2`, `{}`},
		{`"incrementCounter","tables",1`, `OUT_OF_RANGE`},
		{`"decrementCounter","tables",1`, `{}`},
		{`"getCounterCount","tables"`, `1`},
		{`"getCounterCount","chairs"`, `NOT_FOUND`},
		{`"appendListValue","players","ada"`, `{}`},
		{`"appendListValue","players","ada"`, `ALREADY_EXISTS`},
		{`"setListCapacity","players",3`, `{}`},
		{`"getListCapacity","players"`, `3`},
		{`"getListValues","players"`, `["ada"]`},
	} {
		if got := sdk.call(c[0]); got != c[1] && (len(c[1]) <= 2 || !strings.Contains(got, c[1])) {
			t.Errorf("the SDK call %s returns %s, want %s", c[0], got, c[1])
		}
	}
	a.becomes("the counters are listed", "true", func() (string, error) {
		return fmt.Sprint(strings.Contains(a.run("fleet", "ls"), "players=1/3 tables=1/2")), nil
	})

	// The SDK does not reopen its streams, so they must outlast the agent.
	host := nodes[slices.IndexFunc(nodes, func(n *netlab.Node) bool { return n.Address().String() == match.Address })]
	rest := slices.DeleteFunc(slices.Clone(nodes), func(n *netlab.Node) bool { return n == host })
	a.Node = rest[0]
	host.StopAgent()
	host.StartAgain()
	sdk.call(`"ready"`)
	sdk.conn.CloseNow()
	a.fleetBecomes("room") // it is ready for another match, and the buffer needs none
	if events := a.run("events"); !strings.Contains(events, "the server is ready for another match") {
		t.Errorf("the events are:\n%s", events)
	}

	match = a.allocate("--id", "m2", "--wait", "2m")
	host = nodes[slices.IndexFunc(nodes, func(n *netlab.Node) bool { return n.Address().String() == match.Address })]
	a.Node = nodes[(slices.Index(nodes, host)+1)%3]
	score := func(message string) string { return askUDP(home, gamePort(a.Node, match), message) }
	score("score")
	before := score("score")
	host.PowerOff()
	if after, again := score("read"), a.allocate("--id", "m2"); after != before || again.Replica == match.Replica || again.Ports[0] != match.Ports[0] {
		t.Errorf("the score was %s on %+v, and is %s on %+v", before, match, after, again)
	}
	dialSDK(home, a.Node, match).call(`"shutdown"`)
	a.fleetBecomes("room")
	a.refuses("the server has shut down", "fleet", "allocate", "--id", "m2")

	dialSDK(home, a.Node, a.allocate("--id", "m3", "--wait", "2m")).call(`"hang"`)
	a.becomes("the hung server is replaced", "true", func() (string, error) {
		return fmt.Sprint(strings.Contains(a.run("events"), "unhealthy: no health ping for 10s")), nil
	})
}

// sdkProxy calls the SDK of testdata/agones.
type sdkProxy struct {
	t    netlab.TB
	conn *websocket.Conn
}

// dialSDK connects to the server's URL at the gateway of through.
func dialSDK(from, through *netlab.Node, server api.GameServer) sdkProxy {
	from.T.Helper()
	p := sdkProxy{t: from.T}
	client := &http.Client{Transport: &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, //nolint:gosec // the cluster's own CA
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			return from.Dial(ctx, network, strings.Replace(address, "quiz.test", through.Address().String(), 1))
		},
	}}
	if want := fmt.Sprint("wss://quiz.test/play/", server.Slot); server.URL != want {
		p.t.Fatalf("the URL is %s, want %s", server.URL, want)
	}
	from.Eventually(time.Minute, "connect to "+server.URL, func() (err error) {
		p.conn, _, err = websocket.Dial(p.t.Context(), server.URL, &websocket.DialOptions{HTTPClient: client})
		return err
	})
	p.t.Cleanup(func() { p.conn.CloseNow() })
	return p
}

// call takes a method's name and arguments as JSON values. It returns the result, or why there is none.
func (p sdkProxy) call(args string) string {
	ctx, cancel := context.WithTimeout(p.t.Context(), time.Minute)
	defer cancel()
	err := p.conn.Write(ctx, websocket.MessageText, []byte("["+args+"]"))
	_, answer, readErr := p.conn.Read(ctx)
	if err = errors.Join(err, readErr); err != nil {
		return err.Error()
	}
	return string(answer)
}

// askUDP repeats a datagram until it gets an answer.
func askUDP(from *netlab.Node, server netip.AddrPort, message string) (answer string) {
	from.T.Helper()
	conn, buf := from.ListenPacket(":0"), make([]byte, 1400)
	from.Eventually(2*time.Minute, fmt.Sprint(server, " answers"), func() error {
		_, _ = conn.WriteTo([]byte(message), net.UDPAddrFromAddrPort(server))
		_ = conn.SetReadDeadline(time.Now().Add(2 * time.Second))
		n, _, err := conn.ReadFrom(buf)
		answer = string(buf[:n])
		return err
	})
	return answer
}
