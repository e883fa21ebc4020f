package nethttp

import (
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// Secure is what a Server needs to know of HTTPS.
type Secure interface {
	// Challenge answers a request of a certificate authority, and reports whether it was one.
	Challenge(w http.ResponseWriter, r *http.Request) bool
	// Port returns the port at which host (as in a Host header) is served over HTTPS; 0 when it is not.
	Port(host string) int
	// HSTS returns the Strict-Transport-Security header of host; "" for none.
	HSTS(host string) string
	// AltSvc returns the Alt-Svc header that tells where HTTP/3 is spoken; "" for nowhere.
	AltSvc() string
}

// challengePath is where a certificate authority asks, in clear text, whether a host is ours (RFC 8555 §8.3).
const challengePath = "/.well-known/acme-challenge/"

// Clear reports whether a request that came to site in clear text is to be served by package std because HTTPS has to do
// with it. v must be the view that routes the request otherwise.
func (s *Server) Clear(v *upstream.View, site Site, host, path string) bool {
	if site.Port != nil || site.TLS != nil {
		return false
	}
	return v.Table.RequiresTLS(host) || s.cfg.Secure != nil && strings.HasPrefix(path, challengePath)
}

// HSTS returns the Strict-Transport-Security header of host's responses on site; "" for none.
func (s *Server) HSTS(site Site, host string) string {
	if s.cfg.Secure == nil || site.TLS == nil {
		return ""
	}
	return s.cfg.Secure.HSTS(host)
}

// AltSvc returns the Alt-Svc header of the responses on site; "" for none.
func (s *Server) AltSvc(site Site) string {
	if s.cfg.Secure == nil || site.TLS == nil {
		return ""
	}
	return s.cfg.Secure.AltSvc()
}

// noHTTPS answers a request in clear text for a host that requires TLS while it cannot be served over HTTPS.
var noHTTPS = upstream.Answer{
	Status: http.StatusServiceUnavailable, RetryAfter: 5,
	Text: "this host requires HTTPS, which is not available: its certificate is not ready, the HTTPS port is taken, or the agent has no --https address",
}

// secured answers what comes in clear text for a host of HTTPS, and reports whether it did.
func (h handler) secured(v *upstream.View, rec *recorder, r *http.Request) bool {
	switch {
	case h.site.Port != nil:
		return false
	case h.site.TLS != nil:
		rec.hsts, rec.altSvc = h.HSTS(h.site, r.Host), h.AltSvc(h.site)
		return false
	case h.cfg.Secure != nil && h.cfg.Secure.Challenge(rec, r):
		return true
	case !v.Table.RequiresTLS(r.Host):
		return false
	}
	port := 0
	if h.cfg.Secure != nil {
		port = h.cfg.Secure.Port(r.Host)
	}
	if port == 0 {
		write(rec, noHTTPS)
		return true
	}
	rec.Header().Set("Location", "https://"+authority(r.Host, port)+r.URL.RequestURI())
	write(rec, upstream.Answer{Status: http.StatusPermanentRedirect, Text: "use https"})
	return true
}

// authority returns host with the port of HTTPS.
func authority(host string, port int) string {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	host = strings.Trim(host, "[]")
	if port != 443 {
		return net.JoinHostPort(host, strconv.Itoa(port))
	}
	if strings.Contains(host, ":") {
		return "[" + host + "]"
	}
	return host
}

// http2 bounds what a connection of HTTP/2 may ask for, and finds those whose other side is gone.
func http2(l upstream.Limits) *http.HTTP2Config {
	return &http.HTTP2Config{
		MaxConcurrentStreams: 256, SendPingTimeout: 30 * time.Second, PingTimeout: 15 * time.Second, WriteByteTimeout: l.Stall,
	}
}

// FlushError gives the client time to take what was written.
func (r *recorder) FlushError() error {
	r.hurry()
	err := r.control.Flush()
	r.relax()
	return err
}

func (r *recorder) hurry() { _ = r.control.SetWriteDeadline(time.Now().Add(r.stall)) } // a hijacked connection has none

// relax lets a stream of HTTP/2 or 3 be silent: its deadlines pass without anybody writing, those of HTTP/1 do not.
func (r *recorder) relax() {
	if r.streams {
		_ = r.control.SetWriteDeadline(time.Time{})
	}
}
