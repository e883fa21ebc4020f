package network

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"
)

// vxlanFrame returns a VXLAN payload with a UDP packet from one node's replica to port 80 of another's.
func vxlanFrame(from, to *member, src, dst, text string) []byte {
	size := byte(8 + len(text))
	ip := slices.Concat([]byte{0x45, 0, 0, 20 + size, 0, 0, 0, 0, 64, 17, 0, 0}, netip.MustParseAddr(src).AsSlice(), netip.MustParseAddr(dst).AsSlice())
	sum := 0
	for word := range slices.Chunk(ip, 2) {
		sum += int(binary.BigEndian.Uint16(word))
	}
	binary.BigEndian.PutUint16(ip[10:], ^uint16(sum+sum>>16))
	header := binary.BigEndian.AppendUint32([]byte{8, 0, 0, 0}, vxlanID<<8)
	return slices.Concat(header, nodeMAC(to.self.ID), nodeMAC(from.self.ID), []byte{8, 0}, ip, []byte{0, 9, 0, 80, 0, size, 0, 0}, []byte(text))
}

func TestContainersCannotInjectIntoVXLAN(t *testing.T) {
	if !onNode(t) {
		return
	}
	c := newCluster(t)
	a, b := c.join(1, "vxlan"), c.join(1, "vxlan")
	victim := c.run(a, "victim", 1, "back=10.208.0.1")
	c.run(b, "friend", 1, "back=10.208.0.2")
	near, far := c.run(a, "attacker", 1, "other=10.208.16.1"), c.run(b, "attacker", 2, "other=10.208.16.2")
	a.sh("ip address add 192.168.1.100/32 dev eth0") // as a floating IP
	c.apply()
	listen := func(in *box, addr string) (conn net.PacketConn) {
		must(t, in.do(func() (err error) { conn, err = net.ListenPacket("udp4", addr); return err }))
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	send := func(conn net.PacketConn, to, text string) {
		addr := net.UDPAddrFromAddrPort(netip.MustParseAddrPort(to))
		_, _ = conn.WriteTo(vxlanFrame(b, a, "10.208.0.2", "10.208.0.1", text), addr) // the rules may refuse it
	}
	heard := listen(victim, ":80")
	for name, attacker := range map[string]*box{"near": near, "far": far} {
		for _, to := range []string{a.self.Address.String(), "192.168.1.100", a.self.Link.Addr.String(), "169.254.1.1", "192.168.1.255", "255.255.255.255", "224.0.0.1"} {
			send(listen(attacker, ":0"), to+":7444", name+" attacker to "+to)
		}
	}
	// A server on node b, such as its gateway, would send the attacker's reply to this flow to port 7444 of node a.
	server := listen(b.box, ":9000")
	send(listen(near, ":7444"), "192.168.1.2:9000", "attacker")
	send(listen(near, ":7000"), "192.168.1.2:9000", "client")
	must(t, server.SetReadDeadline(time.Now().Add(30*time.Second)))
	buf := make([]byte, 256)
	if _, from, err := server.ReadFrom(buf); err != nil || from.String() != "192.168.1.1:7000" {
		t.Errorf("the server heard %v, %v", from, err)
	}

	send(listen(b.box, ":0"), "192.168.1.1:7444", "node") // the same frame passes from the node itself
	must(t, heard.SetReadDeadline(time.Now().Add(30*time.Second)))
	for {
		size, _, err := heard.ReadFrom(buf)
		must(t, err)
		if string(buf[:size]) == "node" {
			return
		}
		t.Errorf("injected: %s", buf[:size])
	}
}
