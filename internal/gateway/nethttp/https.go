package nethttp

import (
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// Secure is the gateway's HTTPS state as a Server uses it.
type Secure interface {
	// Challenge serves an ACME challenge and reports whether r was one.
	Challenge(w http.ResponseWriter, r *http.Request) bool
	// Port returns the port at which host (as in a Host header) is served over HTTPS; 0 when it is not.
	Port(host string) int
	// HSTS returns the Strict-Transport-Security header of host; "" for none.
	HSTS(host string) string
	// AltSvc returns the Alt-Svc header that advertises HTTP/3; "" for none.
	AltSvc() string
}

// challengePath is the path prefix of ACME HTTP-01 challenges (RFC 8555 §8.3).
const challengePath = "/.well-known/acme-challenge/"

// HandlesCleartext reports whether this package must serve a cleartext request to site, because its
// host requires TLS or it is an ACME challenge. v must be the view that would otherwise route the
// request.
func (s *Server) HandlesCleartext(v *upstream.View, site Site, from message.Origin, host, path string) bool {
	if site.Port != nil {
		return false
	}
	return !from.Secure && v.Table.RequiresTLS(host) || site.TLS == nil && s.cfg.Secure != nil && strings.HasPrefix(path, challengePath)
}

// HSTS returns the Strict-Transport-Security header of host's responses to a client; "" for none.
func (s *Server) HSTS(from message.Origin, host string) string {
	if s.cfg.Secure == nil || !from.Secure {
		return ""
	}
	return s.cfg.Secure.HSTS(host)
}

// AltSvc returns the Alt-Svc header of the responses to a client; "" for none.
func (s *Server) AltSvc(from message.Origin) string {
	if s.cfg.Secure == nil || !from.Secure || from.Proxied {
		return ""
	}
	return s.cfg.Secure.AltSvc()
}

// noHTTPS is the response to a cleartext request for a host that requires TLS while HTTPS is
// unavailable.
var noHTTPS = upstream.Response{
	Status: http.StatusServiceUnavailable, RetryAfter: 5,
	Text: "this host requires HTTPS, which is not available: its certificate is not ready, the HTTPS port is taken, or the agent has no --https address",
}

// enforceTLS serves ACME challenges and cleartext requests for HTTPS hosts. It reports whether it
// responded.
func (h handler) enforceTLS(v *upstream.View, from message.Origin, rec *recorder, r *http.Request) bool {
	switch {
	case h.site.Port == nil && h.site.TLS == nil && h.cfg.Secure != nil && h.cfg.Secure.Challenge(rec, r):
		return true
	case from.Secure:
		rec.hsts, rec.altSvc = h.HSTS(from, r.Host), h.AltSvc(from)
		return false
	case h.site.Port != nil, !v.Table.RequiresTLS(r.Host):
		return false
	}
	port := 0
	if from.Proxied {
		port = 443 // the proxy's
	} else if h.cfg.Secure != nil {
		port = h.cfg.Secure.Port(r.Host)
	}
	if port == 0 {
		write(rec, noHTTPS)
		return true
	}
	rec.Header().Set("Location", "https://"+authority(r.Host, port)+r.URL.RequestURI())
	write(rec, upstream.Response{Status: http.StatusPermanentRedirect, Text: "use https"})
	return true
}

// authority returns host with the HTTPS port.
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

// FlushError flushes the response, subject to the stall timeout.
func (r *recorder) FlushError() error {
	r.setDeadline()
	err := r.control.Flush()
	r.clearDeadline()
	return err
}

func (r *recorder) setDeadline() { _ = r.control.SetWriteDeadline(time.Now().Add(r.stall)) } // a hijacked connection has none

// clearDeadline lets an HTTP/2 or HTTP/3 stream stay idle. Unlike in HTTP/1, its write deadline
// fires even if no write is in progress.
func (r *recorder) clearDeadline() {
	if r.streams {
		_ = r.control.SetWriteDeadline(time.Time{})
	}
}
