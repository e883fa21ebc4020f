package cluster

import (
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"
)

// Limits on connections that have presented no certificate.
const (
	maxAnonymous  = 512
	anonymousLife = 45 * time.Second // for a handshake and a join
)

// tracked is a connection that its Listener tracks until it is closed, even if an HTTP handler
// hijacks it.
type tracked struct {
	net.Conn
	listener *Listener
	source   netip.Addr
	expiry   *time.Timer // stopped once the peer is authenticated
}

func (c *tracked) Close() error {
	s := c.listener
	s.mu.Lock()
	delete(s.peers, c)
	s.dropAnonymousLocked(c)
	s.mu.Unlock()
	return c.Conn.Close()
}

// track registers a new connection as anonymous. Over the limit, it closes the oldest connection
// from the source that has the most. Refusing new connections instead would let a flood lock out
// the cluster's own nodes.
func (s *Listener) track(conn net.Conn) *tracked {
	c := &tracked{Conn: conn, listener: s, source: sourceOf(conn)}
	s.mu.Lock()
	c.expiry = time.AfterFunc(anonymousLife, func() { c.Close() })
	s.anonymous = append(s.anonymous, c)
	var evicted *tracked
	if len(s.anonymous) > maxAnonymous {
		count := map[netip.Addr]int{}
		for _, a := range s.anonymous {
			count[a.source]++
		}
		evicted = slices.MaxFunc(s.anonymous, func(a, b *tracked) int { return count[a.source] - count[b.source] })
	}
	s.mu.Unlock()
	if evicted != nil {
		evicted.Close()
	}
	return c
}

// sourceOf returns the peer's IPv4 address, or its IPv6 /64.
func sourceOf(conn net.Conn) netip.Addr {
	tcp, _ := conn.RemoteAddr().(*net.TCPAddr)
	addr := tcp.AddrPort().Addr().Unmap()
	if addr.Is6() {
		return netip.PrefixFrom(addr, 64).Masked().Addr()
	}
	return addr
}

// dropAnonymousLocked reports whether c was anonymous and open.
func (s *Listener) dropAnonymousLocked(c *tracked) bool {
	i := slices.Index(s.anonymous, c)
	if i < 0 {
		return false
	}
	c.expiry.Stop()
	s.anonymous = slices.Delete(s.anonymous, i, i+1)
	return true
}

// authenticate records c's peer identity. It reports false if c was closed or id was removed since
// the handshake.
func (s *Listener) authenticate(c *tracked, id Identity) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.admit(id) != nil || !s.dropAnonymousLocked(c) {
		return false
	}
	if s.peers == nil {
		s.peers = map[*tracked]Identity{}
	}
	s.peers[c] = id
	return true
}

// Review closes the connections of peers that Admit now refuses.
func (s *Listener) Review() { s.Disconnect(s.admit) }

// Disconnect closes the connections of the peers for which check returns an error, and logs it.
func (s *Listener) Disconnect(check func(Identity) error) {
	s.mu.Lock()
	peers := maps.Clone(s.peers)
	s.mu.Unlock()
	for conn, id := range peers {
		if err := check(id); err != nil {
			s.Log.Warn("disconnected a peer", slog.String("peer", id.String()), slog.Any("err", err))
			conn.Close()
		}
	}
}

func (s *Listener) closeAll() {
	s.mu.Lock()
	all := slices.AppendSeq(slices.Clone(s.anonymous), maps.Keys(s.peers))
	s.mu.Unlock()
	for _, conn := range all {
		conn.Close()
	}
}
