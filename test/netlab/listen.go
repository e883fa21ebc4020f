package netlab

import (
	"io"
	"net"
)

// Listen occupies a TCP address on the node, as another program would. The listener is closed when
// the test ends.
func (n *Node) Listen(addr string) net.Listener {
	n.T.Helper()
	return listen(n, func() (net.Listener, error) { return net.Listen("tcp4", addr) })
}

// ListenPacket is Listen for UDP.
func (n *Node) ListenPacket(addr string) net.PacketConn {
	n.T.Helper()
	return listen(n, func() (net.PacketConn, error) { return net.ListenPacket("udp4", addr) })
}

func listen[S io.Closer](n *Node, open func() (S, error)) S {
	n.T.Helper()
	s, err := inNetwork(n, open)
	if err != nil {
		n.T.Fatalf("listen on %s: %v", n.Name, err)
	}
	n.T.Cleanup(func() { s.Close() })
	return s
}
