package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/cert"
	"github.com/holdfast/holdfast/internal/gateway/nethttp"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// TLS configures HTTPS for routes.
type TLS struct {
	Listen  []string // addresses; empty disables HTTPS
	HTTP3   bool     // also serve HTTP/3 on the same addresses
	KeyFile string   // key that encrypts stored certificates; see cert.Config
	ACME    cert.ACME
}

// httpsState is the gateway's HTTPS state. A nil *httpsState means that HTTPS is off.
type httpsState struct {
	certs  *cert.Manager
	config *tls.Config
	port   int

	open   atomic.Bool // an HTTPS listener is open
	http3  atomic.Bool // HTTP/3 is being served
	altSvc string      // Alt-Svc value that advertises HTTP/3

	hosts atomic.Pointer[map[string]time.Duration] // HSTS max-age of each TLS host
}

var _ nethttp.Secure = (*httpsState)(nil)

// openCertificates creates the certificate manager and the TLS configuration.
func (g *Gateway) openCertificates() error {
	at, err := net.ResolveTCPAddr("tcp", g.cfg.TLS.Listen[0])
	if err != nil {
		return fmt.Errorf("listen for https: %w", err)
	}
	acme := g.cfg.TLS.ACME
	if len(g.cfg.Listen) > 0 {
		acme.HTTP = cmp.Or(acme.HTTP, g.cfg.Listen[0])
	}
	acme.HTTPS = cmp.Or(acme.HTTPS, g.cfg.TLS.Listen[0])
	g.tls.certs, err = cert.New(cert.Config{
		State: g.cfg.State, Node: g.cfg.NodeID, KeyFile: g.cfg.TLS.KeyFile, ACME: acme, Log: g.cfg.Log, Now: g.cfg.Now,
	})
	if err != nil {
		return fmt.Errorf("open certificates: %w", err)
	}
	g.tls.port, g.tls.altSvc = at.Port, altSvcOf(at.Port)
	g.tls.config = g.tls.certs.TLS() // shared, so that TLS sessions resume on any listener or loop
	return nil
}

// setOpen records whether an HTTPS listener is open.
func (s *httpsState) setOpen(yes bool) {
	if s != nil {
		s.open.Store(yes)
	}
}

// Certificates returns the validity of the routes' certificates, by host.
func (g *Gateway) Certificates() map[string]cert.Validity {
	if g.tls == nil {
		return nil
	}
	return g.tls.certs.Certificates()
}

// LocalRoot returns the PEM root certificate of the cluster's local CA. The first call in a cluster
// creates it.
func (g *Gateway) LocalRoot(ctx context.Context) ([]byte, error) {
	if g.tls == nil {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "this gateway does not serve HTTPS")
	}
	return g.tls.certs.LocalRoot(ctx)
}

func (s *httpsState) close() {
	if s != nil && s.certs != nil {
		s.certs.Close()
	}
}

// apply passes the TLS hosts of snap's routes to the certificate manager.
func (s *httpsState) apply(snap *store.Snapshot) {
	if s == nil {
		return
	}
	wants, hosts := desiredCerts(snap)
	s.certs.Apply(wants)
	s.hosts.Store(&hosts)
}

// desiredCerts collects the TLS settings of every service's desired release, ordered by app,
// service and route. If several routes share a host, the first with TLS wins.
func desiredCerts(snap *store.Snapshot) (wants []cert.Want, hosts map[string]time.Duration) {
	hosts = map[string]time.Duration{}
	for _, svc := range snap.Services.All("") {
		rel, ok := snap.ReleaseOf(svc)
		if !ok || svc.Removing {
			continue
		}
		for i := range rel.Spec.Routes {
			r := &rel.Spec.Routes[i]
			if r.TLS == nil {
				continue
			}
			w := cert.Want{Host: route.Host(r.Host), From: r.TLS.From}
			if _, had := hosts[w.Host]; had {
				continue
			}
			w.Cert, _ = snap.File(svc.App, r.TLS.Cert.Name, r.TLS.Cert.Digest)
			w.Key, _ = snap.File(svc.App, r.TLS.Key.Name, r.TLS.Key.Digest)
			wants, hosts[w.Host] = append(wants, w), time.Duration(r.TLS.HSTS)
		}
	}
	return wants, hosts
}

// Port implements nethttp.Secure. It returns 0 until the host has a certificate, and while another
// program holds the port.
func (s *httpsState) Port(host string) int {
	if hosts := s.hosts.Load(); !s.open.Load() || hosts == nil || len(*hosts) == 0 || !s.certs.Ready(route.Host(host)) {
		return 0
	}
	return s.port
}

// HSTS implements nethttp.Secure.
func (s *httpsState) HSTS(host string) string {
	hosts := s.hosts.Load()
	if hosts == nil {
		return ""
	}
	host = route.Host(host)
	age, ok := (*hosts)[host]
	if !ok {
		age, ok = (*hosts)[wildcardOf(host)]
	}
	if !ok {
		age = (*hosts)[""]
	}
	if age <= 0 {
		return ""
	}
	return "max-age=" + strconv.FormatInt(int64(age/time.Second), 10)
}

func wildcardOf(host string) string {
	if i := strings.IndexByte(host, '.'); i > 0 {
		return "*" + host[i:]
	}
	return ""
}

// Challenge implements nethttp.Secure.
func (s *httpsState) Challenge(w http.ResponseWriter, r *http.Request) bool {
	return s.certs.Challenge(w, r)
}
