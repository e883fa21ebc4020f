package dns

import (
	"bufio"
	"bytes"
	"context"
	"net/netip"
	"os"
	"strings"

	"github.com/miekg/dns"
)

// forward tries the resolvers of client a in order until one responds. It returns SERVFAIL if none
// does.
func (s *Server) forward(ctx context.Context, from netip.Addr, a *clientInfo, query *dns.Msg, tcp bool) *dns.Msg {
	if !s.forwards.enter(from) {
		return fail(query, dns.RcodeServerFailure)
	}
	defer s.forwards.leave(from)
	resolvers := a.resolvers
	if len(resolvers) == 0 {
		resolvers = s.upstreams()
	}
	var refused *dns.Msg
	for _, r := range resolvers {
		if r == s.cfg.Addr {
			continue // ourselves
		}
		reply, err := s.exchange(ctx, r, query, tcp)
		if err != nil {
			s.cfg.Log.Debug("query resolver", "resolver", r, "error", err)
			continue
		}
		if reply.Rcode != dns.RcodeServerFailure && reply.Rcode != dns.RcodeRefused {
			return reply
		}
		refused = reply
	}
	if refused != nil {
		return refused
	}
	return fail(query, dns.RcodeServerFailure)
}

// upstreams returns the server's default resolvers.
func (s *Server) upstreams() []netip.AddrPort {
	if len(s.cfg.Upstreams) > 0 {
		return s.cfg.Upstreams
	}
	file, err := os.ReadFile(s.cfg.ResolvConf)
	if err != nil {
		s.cfg.Log.Debug("read resolvers", "error", err)
	}
	return Upstreams(file)
}

// exchange queries one resolver over the client's transport. It retries a truncated UDP reply over
// TCP if the client can accept more.
func (s *Server) exchange(ctx context.Context, resolver netip.AddrPort, query *dns.Msg, tcp bool) (*dns.Msg, error) {
	ask := query.Copy()
	ask.Id = dns.Id()
	client := &dns.Client{Net: "udp", Timeout: s.cfg.Timeout, UDPSize: dns.DefaultMsgSize}
	if tcp {
		client.Net = "tcp"
	}
	reply, err := s.roundTrip(ctx, client, ask, resolver)
	if err == nil && reply.Truncated && !tcp && takesMore(query, reply) {
		client.Net = "tcp"
		if whole, err := s.roundTrip(ctx, client, ask, resolver); err == nil {
			return whole, nil
		}
	}
	return reply, err
}

func (s *Server) roundTrip(ctx context.Context, client *dns.Client, ask *dns.Msg, resolver netip.AddrPort) (*dns.Msg, error) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeout)
	defer cancel()
	reply, _, err := client.ExchangeContext(ctx, ask, resolver.String())
	if err != nil {
		return nil, err
	}
	if len(reply.Question) != 1 || !sameQuestion(reply.Question[0], ask.Question[0]) {
		return nil, dns.ErrId // a reply to another query: forged or late
	}
	return reply, nil
}

func sameQuestion(a, b dns.Question) bool {
	return a.Qtype == b.Qtype && a.Qclass == b.Qclass && strings.EqualFold(a.Name, b.Name)
}

// takesMore reports whether the client's buffer is larger than the size that reply may have been
// truncated to.
func takesMore(query, reply *dns.Msg) bool {
	edns := query.IsEdns0()
	return edns != nil && int(edns.UDPSize()) > max(dns.MinMsgSize, reply.Len())
}

// Upstreams returns the resolvers in a resolv.conf file, in order. Like the C library, it skips
// malformed lines.
func Upstreams(resolvConf []byte) []netip.AddrPort {
	var out []netip.AddrPort
	lines := bufio.NewScanner(bytes.NewReader(resolvConf))
	for lines.Scan() {
		fields := strings.Fields(lines.Text())
		if len(fields) < 2 || fields[0] != "nameserver" {
			continue
		}
		if addr, err := netip.ParseAddr(fields[1]); err == nil {
			out = append(out, netip.AddrPortFrom(addr.Unmap(), 53))
		}
	}
	return out
}
