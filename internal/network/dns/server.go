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

// Config of a Server.
type Config struct {
	Addr       netip.AddrPort   // where it listens, UDP and TCP
	Sockets    Sockets          // that listen at Addr already, perhaps for another server too; default: new ones
	Upstreams  []netip.AddrPort // resolvers for names outside the cluster, in order; Addr itself is left out; default: those of ResolvConf
	ResolvConf string           // is read for each question, as it may change at any time; default /etc/resolv.conf
	Timeout    time.Duration    // of one try at one resolver; default 2 s
	MaxAsking  int              // questions to resolvers at one time, beyond which the server fails; default 1024; an eighth for one asker
	Log        *slog.Logger     // default slog.Default()
}

// Sockets are those of a server. Two servers may have the same: each question is answered by one of them.
type Sockets struct {
	UDP *net.UDPConn
	TCP *net.TCPListener
}

// Server answers replicas. Safe for concurrent use.
type Server struct {
	cfg     Config
	index   atomic.Pointer[index]
	asking  *limiter // questions to resolvers
	servers []*dns.Server
	ctx     context.Context // ends with Close
	cancel  context.CancelFunc
}

// TCP connections at one time, of all askers and of each. An idle one is closed after some seconds.
const (
	maxConns     = 1024
	maxConnsEach = 32
)

// Listen starts a server that answers by z. It listens when Listen returns. An error is EADDRINUSE when another server has
// the port, perhaps of all addresses.
func Listen(cfg Config, z Zone) (*Server, error) {
	cfg.ResolvConf = cmp.Or(cfg.ResolvConf, "/etc/resolv.conf")
	cfg.Timeout = cmp.Or(cfg.Timeout, 2*time.Second)
	cfg.MaxAsking = cmp.Or(cfg.MaxAsking, 1024)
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
	s := &Server{cfg: cfg, asking: newLimiter(cfg.MaxAsking, max(1, cfg.MaxAsking/8))}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.index.Store(newIndex(Zone{}))
	return s
}

// start serves on each of servers and returns once they do.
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

// Set makes the server answer by z from now on.
func (s *Server) Set(z Zone) { s.index.Store(newIndex(z)) }

// Sockets returns the server's own, for another one to answer at as well.
func (s *Server) Sockets() Sockets { return s.cfg.Sockets }

// Close stops the server. Who has asked is answered, if the resolvers take no longer than one try may.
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
		s.cfg.Log.Debug("write DNS answer", "to", w.RemoteAddr(), "error", err)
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
