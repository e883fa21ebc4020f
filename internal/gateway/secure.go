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

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/cert"
	"github.com/holdfast/holdfast/internal/gateway/nethttp"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/store"
)

// TLS is how a Gateway serves the routes over HTTPS.
type TLS struct {
	Listen  []string // addresses; none: no HTTPS
	HTTP3   bool     // at the same addresses over UDP
	KeyFile string   // seals what the gateways store; see cert.Config
	ACME    cert.ACME
}

// secure is the gateway's HTTPS. A nil one does nothing.
type secure struct {
	certs  *cert.Manager
	config *tls.Config
	port   int

	open   atomic.Bool // is listened for
	http3  atomic.Bool // is served
	altSvc string      // says so

	hosts atomic.Pointer[map[string]time.Duration] // hosts with TLS and their HSTS
}

var _ nethttp.Secure = (*secure)(nil)

// openCertificates makes what secures the routes.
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
		State: g.cfg.State, KeyFile: g.cfg.TLS.KeyFile, ACME: acme, Log: g.cfg.Log, Now: g.cfg.Now,
	})
	if err != nil {
		return fmt.Errorf("open certificates: %w", err)
	}
	g.tls.port, g.tls.altSvc = at.Port, altSvcOf(at.Port)
	g.tls.config = g.tls.certs.TLS() // one, so that a session that began at one listener or loop is known at all
	return nil
}

// opened tells s whether HTTPS is listened for.
func (s *secure) opened(yes bool) {
	if s != nil {
		s.open.Store(yes)
	}
}

// LocalRoot returns the certificate, in PEM, of the cluster's own authority. The first call in a cluster makes it.
func (g *Gateway) LocalRoot(ctx context.Context) ([]byte, error) {
	if g.tls == nil {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "this gateway serves no HTTPS")
	}
	return g.tls.certs.LocalRoot(ctx)
}

func (s *secure) close() {
	if s != nil && s.certs != nil {
		s.certs.Close()
	}
}

// apply makes the hosts of snap's routes those that have certificates.
func (s *secure) apply(snap *store.Snapshot) {
	if s == nil {
		return
	}
	wants, hosts := wanted(snap)
	s.certs.Apply(wants)
	s.hosts.Store(&hosts)
}

// wanted returns what the wanted releases of all services say of TLS, in the order of apps, services and routes: of a
// host that several have, the first that names a certificate counts.
func wanted(snap *store.Snapshot) (wants []cert.Want, hosts map[string]time.Duration) {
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

// Port implements nethttp.Secure. It returns 0 until the host has its certificate, and while another program has the port.
func (s *secure) Port(host string) int {
	if hosts := s.hosts.Load(); !s.open.Load() || hosts == nil || len(*hosts) == 0 || !s.certs.Ready(route.Host(host)) {
		return 0
	}
	return s.port
}

// HSTS implements nethttp.Secure.
func (s *secure) HSTS(host string) string {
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
func (s *secure) Challenge(w http.ResponseWriter, r *http.Request) bool {
	return s.certs.Challenge(w, r)
}
