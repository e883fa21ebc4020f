package e2e

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/test/netlab"
)

// The server accepts one player per address, so a second player gets in only if it sees their own addresses.
func teeworldsApp(name string, replicas int) string {
	return fmt.Sprintf(`name: game
services:
  tw:
    x-holdfast: {debian: {packages: [teeworlds-server]}, drain: 30m}
    command: [/usr/games/teeworlds-server, "sv_register 0", "sv_name %s", "sv_max_clients 16", "sv_max_clients_per_ip 1"]
    init: true
    ports: ["8310-8313:8303/udp"]
    deploy: {replicas: %d, update_config: {monitor: 1s}}
`, name, replicas)
}

// Debian's Teeworlds, with 16 players who connect through all three nodes.
func TestPlayersStayThroughUpdateScaleInAndDrain(t *testing.T) {
	t.Parallel()
	s := netlab.Cluster(t, 3)
	s.StartAgents()
	nodes, home := slices.Clone(s.Nodes), netlab.New(t, "players")
	s.Attach(home)
	a := deploy(t, nodes[0], teeworldsApp("one", 4))

	var players []*tee
	join := func(slot int) *tee {
		from := s.Prefix.Addr().As4()
		from[3] = byte(100 + len(players))
		home.Output("ip", "address", "add", netip.AddrFrom4(from).String()+"/32", "dev", "lo")
		server := netip.AddrPortFrom(nodes[len(players)%3].Address(), uint16(8309+slot))
		players = append(players, joinTeeworlds(home, netip.AddrFrom4(from), server))
		return players[len(players)-1]
	}
	// expect waits until the replicas are as listed: slot, release, state and clients.
	expect := func(want ...string) {
		t.Helper()
		slices.Sort(want)
		a.Eventually(time.Minute, "replicas "+strings.Join(want, ", "), func() error {
			var got []string
			for _, r := range a.replicas("tw", false) {
				got = append(got, fmt.Sprintf("%d r%d %s %d", r.Slot, r.Release, r.Status.State, r.Clients))
			}
			if slices.Sort(got); !slices.Equal(got, want) {
				return errors.New(strings.Join(got, ", "))
			}
			return nil
		})
	}
	for i := range 12 {
		join(1 + i%2)
	}
	expect("1 r1 running 6", "2 r1 running 6", "3 r1 running 0", "4 r1 running 0")

	a.write(teeworldsApp("two", 4))
	if r := a.Try(a.dir, "up"); r.Code != 0 || !strings.Contains(r.Err, "for 12 clients to leave 2 replicas") {
		t.Errorf("up exits with %d: %s%s", r.Code, r.Out, r.Err)
	}
	for _, slot := range []int{2, 2, 4, 4} {
		join(slot)
	}
	old := []string{"1 r1 draining 6", "2 r1 draining 6"}
	expect(append(old, "1 r2 running 0", "2 r2 running 2", "3 r2 running 0", "4 r2 running 2")...)

	a.run("scale", "tw=2")
	expect(append(old, "2 r2 running 2", "4 r2 running 2")...)

	ready := a.ready("tw")
	a.run("node", "drain", ready[1].Node)
	a.Eventually(time.Minute, "slot 4 has moved", func() error {
		if !slices.ContainsFunc(a.ready("tw"), func(r api.ReplicaView) bool { return r.Slot == 4 && r.Node != ready[1].Node }) {
			return errors.New("not yet")
		}
		return nil
	})
	late := join(4)
	if out := a.run("ps"); !strings.Contains(out, "waiting for 6 clients") || !strings.Contains(out, "8313->8303/udp") {
		t.Errorf("ps prints:\n%s", out)
	}
	for _, p := range players {
		p.awaitKeepalive()
	}

	for i := 0; i < 12; i += 2 { // the players of slot 1
		players[i].leave()
	}
	running := func(slot, release int) bool {
		return slices.ContainsFunc(a.replicas("tw", false), func(r api.ReplicaView) bool { return r.Slot == slot && r.Release == release })
	}
	a.becomes("the empty server stops", "false true", func() (string, error) { return fmt.Sprint(running(1, 1), running(2, 1)), nil })
	a.run("disconnect", "tw")
	a.becomes("the other one stops", "false", func() (string, error) { return fmt.Sprint(running(2, 1)), nil })
	late.awaitKeepalive()
}

// tee is a player that holds a slot on a Teeworlds 0.7 server. It speaks the connection layer: tokens, connect, keepalives and close.
type tee struct {
	from   *netlab.Node
	conn   net.PacketConn
	server *net.UDPAddr
	token  []byte // the server's
	leave  func()

	mu         sync.Mutex
	keepalives int
	closed     string // the server's reason
}

// Control messages of Teeworlds, and the length of the header before them.
const (
	twKeepalive, twConnect, twAccept, twClose, twToken = 0, 1, 2, 4, 5
	twHeader                                           = 7
)

func joinTeeworlds(n *netlab.Node, from netip.Addr, server netip.AddrPort) *tee {
	n.T.Helper()
	p := &tee{from: n, conn: n.ListenPacket(from.String() + ":0"), server: net.UDPAddrFromAddrPort(server), token: bytes.Repeat([]byte{0xff}, 4)}
	hello := make([]byte, 512) // our token, padded against amplification
	rand.Read(hello[:4])
	for _, step := range [][2]byte{{twToken, twToken}, {twConnect, twAccept}} {
		n.Eventually(30*time.Second, fmt.Sprint(from, " joins ", server), func() error {
			p.send(step[0], hello)
			kind, body, err := p.receive()
			if err == nil && kind != step[1] {
				err = fmt.Errorf("control message %d: %q", kind, body)
			}
			if err == nil && kind == twToken {
				p.token = body[:4]
			}
			return err
		})
	}
	done, left := make(chan struct{}), make(chan struct{})
	p.leave = sync.OnceFunc(func() { close(done); <-left })
	n.T.Cleanup(p.leave)
	go func() {
		defer close(left)
		p.play(done)
	}()
	return p
}

func (p *tee) play(done <-chan struct{}) {
	defer p.send(twClose, nil)
	for {
		select {
		case <-done:
			return
		default:
		}
		_, _ = p.conn.WriteTo(slices.Concat([]byte{0, 0, 0}, p.token), p.server) // a packet without chunks completes the handshake and keeps it alive
		kind, body, err := p.receive()
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
		p.mu.Lock()
		if err == nil && kind == twKeepalive {
			p.keepalives++
		} else if err == nil && kind == twClose {
			p.closed = fmt.Sprintf("%q", body)
		}
		p.mu.Unlock()
	}
}

// awaitKeepalive fails unless the server still has the player's connection. Another server would not answer it.
func (p *tee) awaitKeepalive() {
	p.from.T.Helper()
	seen := -1
	p.from.Eventually(20*time.Second, fmt.Sprint(p.conn.LocalAddr(), " is still connected to ", p.server), func() error {
		p.mu.Lock()
		defer p.mu.Unlock()
		if seen < 0 {
			seen = p.keepalives
		}
		if p.closed != "" || p.keepalives == seen {
			return errors.New("no keepalive; closed: " + p.closed)
		}
		return nil
	})
}

func (p *tee) send(kind byte, body []byte) {
	_, _ = p.conn.WriteTo(slices.Concat([]byte{1 << 2, 0, 0}, p.token, []byte{kind}, body), p.server)
}

func (p *tee) receive() (kind byte, body []byte, err error) {
	buf := make([]byte, 1400)
	_ = p.conn.SetReadDeadline(time.Now().Add(500 * time.Millisecond))
	n, _, err := p.conn.ReadFrom(buf)
	if err != nil || n <= twHeader {
		return 0xff, nil, err
	}
	return buf[twHeader], buf[twHeader+1 : n], nil
}
