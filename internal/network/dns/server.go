package dns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
)

// Config configures a Server.
type Config struct {
	Addr        netip.AddrPort   // where it listens, UDP and TCP
	Sockets     Sockets          // already bound to Addr, possibly shared with another server; default: new ones
	Upstreams   []netip.AddrPort // resolvers for external names, in order; Addr is skipped; default: those in ResolvConf
	ResolvConf  string           // reread for each query, as it may change; default /etc/resolv.conf
	Timeout     time.Duration    // per attempt and resolver; default 2 s
	MaxForwards int              // concurrent forwarded queries before SERVFAIL; default 1024; an eighth of it per client
	Log         *slog.Logger     // default slog.Default()
}

// Sockets are a server's listening sockets. If two servers share them, each query goes to one of
// the two.
type Sockets struct {
	UDP *net.UDPConn
	TCP *net.TCPListener
}

// Server is the DNS server for replicas. It is safe for concurrent use.
type Server struct {
	cfg      Config
	index    atomic.Pointer[index]
	forwards *limiter // forwarded queries
	servers  []*dns.Server
	ctx      context.Context // ends with Close
	cancel   context.CancelFunc
}

// Limits on concurrent TCP connections, in total and per client. Idle connections are closed after
// a few seconds.
const (
	maxConns     = 1024
	maxConnsEach = 32
)

// Listen starts a server for zone z, and returns once it is listening. The error is EADDRINUSE if
// another server has the port, possibly on the wildcard address.
func Listen(cfg Config, z Zone) (*Server, error) {
	cfg.ResolvConf = cmp.Or(cfg.ResolvConf, "/etc/resolv.conf")
	cfg.Timeout = cmp.Or(cfg.Timeout, 2*time.Second)
	cfg.MaxForwards = cmp.Or(cfg.MaxForwards, 1024)
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	if cfg.Sockets.UDP == nil {
		var err error
		if cfg.Sockets, err = bind(cfg.Addr); err != nil {
			return nil, fmt.Errorf("listen for DNS: %w", err)
		}
	}
	s := newServer(cfg)
	s.Set(z)
	s.start(&dns.Server{PacketConn: cfg.Sockets.UDP, UDPSize: dns.DefaultMsgSize},
		&dns.Server{Listener: limitedListener{cfg.Sockets.TCP, newLimiter(maxConns, maxConnsEach)}})
	return s, nil
}

func bind(addr netip.AddrPort) (s Sockets, err error) {
	if s.UDP, err = net.ListenUDP("udp4", net.UDPAddrFromAddrPort(addr)); err != nil {
		return s, err
	}
	if s.TCP, err = net.ListenTCP("tcp4", net.TCPAddrFromAddrPort(addr)); err != nil {
		_ = s.UDP.Close()
	}
	return s, err
}

func newServer(cfg Config) *Server {
	s := &Server{cfg: cfg, forwards: newLimiter(cfg.MaxForwards, max(1, cfg.MaxForwards/8))}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.index.Store(newIndex(Zone{}))
	return s
}

// start starts servers and returns once they are serving.
func (s *Server) start(servers ...*dns.Server) {
	s.servers = servers
	for _, server := range servers {
		server.Handler = s
		started := make(chan struct{})
		server.NotifyStartedFunc = func() { close(started) }
		go func() {
			if err := server.ActivateAndServe(); err != nil {
				s.cfg.Log.Error("serve DNS", "error", err)
			}
		}()
		<-started
	}
}

// Set replaces the server's zone.
func (s *Server) Set(z Zone) { s.index.Store(newIndex(z)) }

// Sockets returns the server's sockets, for sharing with another server.
func (s *Server) Sockets() Sockets { return s.cfg.Sockets }

// Close stops the server. Pending queries get up to one Timeout to finish.
func (s *Server) Close() error {
	defer s.cancel()
	defer time.AfterFunc(s.cfg.Timeout, s.cancel).Stop()
	var errs []error
	for _, server := range s.servers {
		errs = append(errs, server.Shutdown())
	}
	return errors.Join(errs...)
}

// ServeDNS implements dns.Handler.
func (s *Server) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	_, tcp := w.RemoteAddr().(*net.TCPAddr)
	reply := s.answer(s.ctx, addrOf(w.RemoteAddr()), query, tcp)
	if err := w.WriteMsg(reply); err != nil {
		s.cfg.Log.Debug("write DNS response", "to", w.RemoteAddr(), "error", err)
	}
}

func addrOf(a net.Addr) netip.Addr {
	switch a := a.(type) {
	case *net.UDPAddr:
		return a.AddrPort().Addr().Unmap()
	case *net.TCPAddr:
		return a.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}
