package gateway

import (
	"context"
	"fmt"
	"net"

	"github.com/holdfast/holdfast/internal/gateway/http3"
	"github.com/holdfast/holdfast/internal/gateway/nethttp"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// serveHTTP3 serves HTTP/3 at the address of a listener of HTTPS until ctx ends. While another has the port (the gateway
// that this one replaces, until the last of its clients of HTTP/3 is gone) it tries again every so often, and clients are
// told of none.
func (g *Gateway) serveHTTP3(ctx context.Context, at *net.TCPAddr) error {
	conn := g.bindHTTP3(ctx, at)
	if conn == nil {
		return nil
	}
	g.tls.http3.Store(true)
	defer context.AfterFunc(ctx, func() { g.tls.http3.Store(false) })()
	return http3.Serve(ctx, conn, g.cfg.Grace, http3.Config{
		Handler: g.std.Handler(nethttp.Site{TLS: g.tls.config}), TLS: g.tls.config, Limits: g.cfg.Limits, Clients: g.set.Clients(), Log: g.cfg.Log,
	})
}

// bindHTTP3 returns the socket, or nil when ctx has ended.
func (g *Gateway) bindHTTP3(ctx context.Context, at *net.TCPAddr) *net.UDPConn {
	network := "udp"
	if at.IP.To4() != nil {
		network = "udp4"
	}
	for said := false; ; {
		conn, err := net.ListenUDP(network, &net.UDPAddr{IP: at.IP, Port: at.Port, Zone: at.Zone})
		if err == nil {
			return conn
		}
		if !said {
			g.cfg.Log.Warn("HTTP/3 is not served yet", "listen", "udp "+at.String(), "err", err)
			said = true
		}
		if pause.For(ctx, portRetry) != nil {
			return nil
		}
	}
}

// AltSvc implements nethttp.Secure.
func (s *secure) AltSvc() string {
	if !s.http3.Load() {
		return ""
	}
	return s.altSvc
}

// altSvcOf tells clients of HTTP/3 at port, for a day.
func altSvcOf(port int) string { return fmt.Sprintf(`h3=":%d"; ma=86400`, port) }
