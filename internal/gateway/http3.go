package gateway

import (
	"context"
	"fmt"
	"net"

	"github.com/holdfast/holdfast/internal/gateway/http3"
	"github.com/holdfast/holdfast/internal/gateway/nethttp"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// serveHTTP3 serves HTTP/3 on the address of an HTTPS listener until ctx is done. While the port is
// in use it retries periodically and does not advertise HTTP/3. A previous gateway keeps the port
// until its last HTTP/3 client disconnects.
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

// bindHTTP3 binds the UDP socket, retrying on errors. It returns nil if ctx is done first.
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
func (s *httpsState) AltSvc() string {
	if !s.http3.Load() {
		return ""
	}
	return s.altSvc
}

// altSvcOf returns an Alt-Svc value that advertises HTTP/3 on port for one day.
func altSvcOf(port int) string { return fmt.Sprintf(`h3=":%d"; ma=86400`, port) }
