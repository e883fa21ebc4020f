package e2e

import (
	"bytes"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/test/netlab"
)

// A player collects blocks in examples/minetest, while its node is drained and later loses power.
func TestGamesMinetestKeepsItsWorld(t *testing.T) {
	_, nodes, home := gameCluster(t)
	a := deploy(t, nodes[0], exampleFile(t, "minetest", "server_name = Holdfast", "default_privs = interact, shout, give\n      chat_message_limit_per_10sec = 0"))
	first := a.hostOf("server", nodes)
	a.Node = nodes[(slices.Index(nodes, first)+1)%3]
	join := func() *miner { return joinMinetest(home, netip.AddrPortFrom(a.Address(), 30000)) }
	a.run("exec", "-T", "server", "dd", "if=/dev/urandom", "of=/data/ballast", "bs=1M", fmt.Sprint("count=", *worldMiB), "conv=fsync")

	p := join()
	p.collect()
	a.run("node", "drain", "--detach", first.Name)
	a.Eventually(5*time.Minute, "the move waits for the player", func() error {
		if p.collect(); !strings.Contains(a.run("ps"), "waiting for 1 client") {
			return errors.New("not yet")
		}
		return nil
	})
	p.collect()
	had := p.blocks
	a.run("disconnect", "server")
	p.await(mtAccessDenied) // the server's goodbye
	stopped := time.Now()
	p = join()
	t.Logf("with %d MiB, the new server answered %v after the old one's goodbye; the player was back after %v, with %d of %d blocks",
		*worldMiB, p.greeted.Sub(stopped).Round(time.Millisecond), time.Since(stopped).Round(time.Millisecond), p.blocks, had)
	victim := a.hostOf("server", nodes)
	if p.blocks != had || victim == first {
		t.Fatalf("the world is on %s", victim.Name)
	}
	a.run("node", "undrain", first.Name)

	// The server saves every 5 s, and the volume loses nothing that was saved. A save itself takes time.
	const bound = 8 * time.Second
	collected := map[int]time.Time{}
	for began := time.Now(); time.Since(began) < bound+10*time.Second; time.Sleep(500 * time.Millisecond) { // the player's pace
		p.collect()
		collected[p.blocks] = time.Now()
	}
	a.Node, had = first, p.blocks
	cut := time.Now()
	victim.PowerOff()
	p = join()
	lost, ok := collected[p.blocks+1]
	if !ok {
		lost = cut
	}
	t.Logf("after a power cut, the player was back in %v with %d of %d blocks: %v of play were lost",
		time.Since(cut).Round(time.Millisecond), p.blocks, had, cut.Sub(lost).Round(time.Millisecond))
	if _, played := collected[p.blocks]; !played || cut.Sub(lost) > bound {
		t.Errorf("want at most %v", bound)
	}
}

// miner is a Minetest 5.6 player. It acknowledges the server's packets, and relies on the lab not to lose its own.
type miner struct {
	t       netlab.TB
	conn    net.PacketConn
	server  *net.UDPAddr
	peer    uint16
	seq     uint16
	seen    map[[3]byte]bool           // reliable packets, by channel and number
	parts   map[[3]byte]map[int][]byte // of split packets, likewise
	greeted time.Time                  // when the server answered its first command
	blocks  int                        // in its inventory
}

// Commands of the protocol.
const (
	mtInit, mtInit2, mtChat, mtClientReady, mtFirstSRP, mtSRPA, mtSRPM  = 0x02, 0x11, 0x32, 0x43, 0x50, 0x51, 0x52 // to the server
	mtHello, mtAuthAccept, mtAccessDenied, mtInventory, mtMedia, mtSRPB = 0x02, 0x03, 0x0a, 0x27, 0x3c, 0x60       // to the client
)

const minerName = "ada"

func joinMinetest(from *netlab.Node, server netip.AddrPort) *miner {
	from.T.Helper()
	var p *miner
	var hello []byte
	from.Eventually(2*time.Minute, fmt.Sprint("Minetest at ", server, " answers"), func() (err error) {
		p = &miner{t: from.T, conn: from.ListenPacket(":0"), server: net.UDPAddrFromAddrPort(server), seq: 65500, seen: map[[3]byte]bool{}, parts: map[[3]byte]map[int][]byte{}}
		p.send(0)
		if _, err = p.receive(0xffff, 200*time.Millisecond); p.peer != 0 {
			p.send(mtInit, []byte{29, 0, 0, 0, 37, 0, 41}, mtString([]byte(minerName))) // versions of the map format and the protocol
			hello, err = p.receive(mtHello, 5*time.Second)
		}
		return err
	})
	p.greeted = time.Now()
	p.logIn(hello[8]&4 != 0)
	p.send(mtInit2)
	p.await(mtMedia)
	p.send(mtClientReady, []byte{5, 6, 1, 0}, mtString([]byte("test")), []byte{0, 4})
	p.await(mtInventory)
	return p
}

// srpPrime is the 2048-bit group of RFC 5054, whose generator is 2.
var srpPrime, _ = new(big.Int).SetString("AC6BDB41324A9A9BF166DE5E1389582FAF72B6651987EE07FC3192943DB56050A37329CBB4A099ED8193E0757767A13DD52312AB4B03310DCD7F48A9DA04FD50"+
	"E8083969EDB767B0CF6095179A163AB3661A05FBD5FAAAE82918A9962F0B93B855F97993EC975EEAA80D740ADBF4FF747359D041D5C33EA71D281E446B14773B"+
	"CA97B43A23FB801676BD207A436C6481F1D2B9078717461A5B9D32E688F87748544523B524B0D57D5EA77A2775D2ECFA032CFBDBF52FB3786160279004E57AE6"+
	"AF874E7303CE53299CCC041C7BC308D82A5698F3A8D0C38271AE35F8E9DBFBB694B5C803D89F7AE435DE236D525F54759B65E372FCD68EF20FA7111F9E4AFF73", 16)

// logIn registers the player, or proves its secret with SRP-6a.
func (p *miner) logIn(register bool) {
	defer p.await(mtAuthAccept)
	hash := func(parts ...[]byte) []byte { sum := sha256.Sum256(slices.Concat(parts...)); return sum[:] }
	hashPadded := func(x, y *big.Int) *big.Int {
		return new(big.Int).SetBytes(hash(x.FillBytes(make([]byte, 256)), y.FillBytes(make([]byte, 256))))
	}
	g, secret, a, salt := big.NewInt(2), big.NewInt(123456789), big.NewInt(987654321), []byte("salt")
	verifier, A := new(big.Int).Exp(g, secret, srpPrime), new(big.Int).Exp(g, a, srpPrime)
	if register {
		p.send(mtFirstSRP, mtString(salt), mtString(verifier.Bytes()), []byte{0})
		return
	}
	p.send(mtSRPA, mtString(A.Bytes()), []byte{1})
	B := new(big.Int).SetBytes(p.await(mtSRPB)[2+len(salt)+2:])
	base := new(big.Int).Sub(B, new(big.Int).Mul(hashPadded(srpPrime, g), verifier))
	exponent := new(big.Int).Add(a, new(big.Int).Mul(hashPadded(A, B), secret))
	key, group := hash(new(big.Int).Exp(base.Mod(base, srpPrime), exponent, srpPrime).Bytes()), make([]byte, sha256.Size)
	subtle.XORBytes(group, hash(srpPrime.Bytes()), hash(g.Bytes()))
	p.send(mtSRPM, mtString(hash(group, hash([]byte(minerName)), salt, A.Bytes(), B.Bytes(), key)))
}

// collect gets one more block, and waits until the server confirms it.
func (p *miner) collect() {
	const command = "/giveme default:dirt"
	text := binary.BigEndian.AppendUint16(nil, uint16(len(command)))
	for _, c := range command {
		text = append(text, 0, byte(c))
	}
	p.send(mtChat, text)
	for had := p.blocks; p.blocks == had; {
		p.await(mtInventory)
	}
}

func mtString(s []byte) []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(s))), s...)
}

// send sends a command reliably on channel 0.
func (p *miner) send(command uint16, fields ...[]byte) {
	p.write(0, slices.Concat([]byte{3, byte(p.seq >> 8), byte(p.seq), 1, byte(command >> 8), byte(command)}, bytes.Join(fields, nil)))
	p.seq++
}

func (p *miner) write(channel byte, packet []byte) {
	_, _ = p.conn.WriteTo(append([]byte{0x4f, 0x45, 0x74, 0x03, byte(p.peer >> 8), byte(p.peer), channel}, packet...), p.server)
}

func (p *miner) await(command uint16) []byte {
	p.t.Helper()
	body, err := p.receive(command, time.Minute)
	if err != nil {
		p.t.Fatalf("wait for Minetest's command %#x: %v", command, err)
	}
	return body
}

var dirt = regexp.MustCompile(`Item default:dirt ?(\d*)`)

// receive returns the body of the next such command.
func (p *miner) receive(want uint16, within time.Duration) ([]byte, error) {
	_ = p.conn.SetReadDeadline(time.Now().Add(within))
	for {
		buf := make([]byte, 1500)
		n, _, err := p.conn.ReadFrom(buf)
		if err != nil {
			return nil, err
		}
		message := p.unwrap(buf[6], buf[7:n])
		if len(message) < 2 {
			continue
		}
		command, body := binary.BigEndian.Uint16(message), message[2:]
		if command == mtInventory {
			blocks := 0
			for _, stack := range dirt.FindAllSubmatch(body, -1) {
				count, _ := strconv.Atoi(string(stack[1]))
				blocks += max(count, 1)
			}
			p.blocks = max(p.blocks, blocks)
		}
		if command == want {
			return body, nil
		}
		if command == mtAccessDenied {
			return nil, fmt.Errorf("access denied: %q", body)
		}
	}
}

// unwrap handles a packet of the connection layer. It returns the message that the packet completes, if any.
func (p *miner) unwrap(channel byte, packet []byte) []byte {
	const control, original, split, reliable, setPeer = 0, 1, 2, 3, 1
	switch packet[0] {
	case control:
		if packet[1] == setPeer {
			p.peer = binary.BigEndian.Uint16(packet[2:])
		}
	case original:
		return packet[1:]
	case reliable:
		defer p.write(channel, []byte{control, 0, packet[1], packet[2]})
		if id := [3]byte{channel, packet[1], packet[2]}; !p.seen[id] {
			p.seen[id] = true
			return p.unwrap(channel, packet[3:])
		}
	case split:
		id, count := [3]byte{channel, packet[1], packet[2]}, int(binary.BigEndian.Uint16(packet[3:]))
		if p.parts[id] == nil {
			p.parts[id] = map[int][]byte{}
		}
		if p.parts[id][int(binary.BigEndian.Uint16(packet[5:]))] = packet[7:]; len(p.parts[id]) == count {
			var message []byte
			for i := range count {
				message = append(message, p.parts[id][i]...)
			}
			return message
		}
	}
	return nil
}
