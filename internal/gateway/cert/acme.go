package cert

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/caddyserver/certmagic"
	"go.uber.org/zap"

	"github.com/holdfast/holdfast/internal/sys/zaplog"
)

// acmeProtocol is the ALPN protocol of TLS-ALPN-01 challenges (RFC 8737).
const acmeProtocol = "acme-tls/1"

// acme obtains and renews certificates. Its client is created for the first host that needs it.
type acme struct {
	cfg   Config
	store *certStore
	use   atomic.Pointer[client]

	mu      sync.Mutex
	managed []string // sorted
}

type client struct {
	cache  *certmagic.Cache
	magic  *certmagic.Config
	issuer *certmagic.ACMEIssuer
	ctx    context.Context
	end    context.CancelFunc
}

func newACME(cfg Config, v *certStore) *acme { return &acme{cfg: cfg, store: v} }

// manage sets the hosts whose certificates are managed. hosts must be sorted.
func (a *acme) manage(hosts []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if slices.Equal(hosts, a.managed) {
		return
	}
	c := a.use.Load()
	if c == nil {
		c = a.newClient()
		a.use.Store(c)
	}
	var gone []certmagic.SubjectIssuer
	for _, h := range a.managed {
		if !slices.Contains(hosts, h) {
			gone = append(gone, certmagic.SubjectIssuer{Subject: h})
		}
	}
	c.cache.RemoveManaged(gone)
	added := slices.DeleteFunc(slices.Clone(hosts), func(h string) bool { return slices.Contains(a.managed, h) })
	a.managed = hosts
	if err := c.magic.ManageAsync(c.ctx, added); err != nil {
		a.cfg.Log.Error("manage certificates", "hosts", added, "err", err)
	}
}

func (a *acme) newClient() *client {
	c := &client{}
	c.ctx, c.end = context.WithCancel(context.Background())
	log := zap.New(zaplog.NewCore(a.cfg.Log, "certificates: "))
	c.cache = certmagic.NewCache(certmagic.CacheOptions{
		GetConfigForCert:   func(certmagic.Certificate) (*certmagic.Config, error) { return c.magic, nil },
		RenewCheckInterval: a.cfg.check, Logger: log,
	})
	c.magic = certmagic.New(c.cache, certmagic.Config{Storage: a.store, Logger: log})
	template := certmagic.ACMEIssuer{
		CA: a.cfg.ACME.URL, Email: a.cfg.ACME.Email, Agreed: true, TrustedRoots: a.cfg.ACME.Roots, Logger: log,
	}
	template.ListenHost, template.AltHTTPPort, template.DisableHTTPChallenge = listening(a.cfg.ACME.HTTP)
	_, template.AltTLSALPNPort, template.DisableTLSALPNChallenge = listening(a.cfg.ACME.HTTPS)
	c.issuer = certmagic.NewACMEIssuer(c.magic, template)
	c.magic.Issuers = []certmagic.Issuer{c.issuer}
	return c
}

// listening splits one of the gateway's listening addresses. certmagic finds the address in use and
// leaves serving challenges to the gateway.
func listening(addr string) (host string, port int, off bool) {
	host, text, err := net.SplitHostPort(addr)
	port, numErr := strconv.Atoi(text)
	return host, port, err != nil || numErr != nil
}

// has reports whether there is a certificate for name.
func (a *acme) has(name string) bool {
	c := a.use.Load()
	return c != nil && len(c.cache.AllMatchingCertificates(name)) > 0
}

func (a *acme) certificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	c := a.use.Load()
	if c == nil {
		return nil, errors.New("no ACME certificate is configured")
	}
	return c.magic.GetCertificate(hello)
}

func (a *acme) challenge(w http.ResponseWriter, r *http.Request) bool {
	c := a.use.Load()
	return c != nil && c.issuer.HandleHTTPChallenge(w, r)
}

func (a *acme) close() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c := a.use.Load(); c != nil {
		c.end()
		c.cache.Stop()
	}
}
