package cert

import (
	"cmp"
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
	"github.com/holdfast/holdfast/pkg/holdfast"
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

// open creates the client if there is none.
func (a *acme) open() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.use.Load() == nil {
		a.use.Store(a.newClient())
	}
}

// manage sets the hosts whose certificates this gateway obtains and renews. hosts must be sorted. Unless it is empty, call open first.
func (a *acme) manage(hosts []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if slices.Equal(hosts, a.managed) {
		return
	}
	c := a.use.Load()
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

// storedPair is the last usable certificate of a host in the store, and the records that were last examined.
type storedPair struct {
	cert, key *holdfast.Sealed
	pair      *tls.Certificate
}

// stored returns the certificate that any gateway has obtained for h, or nil.
func (a *acme) stored(h *host) *tls.Certificate {
	issuer, last := a.use.Load().issuer.IssuerKey(), cmp.Or(h.stored.Load(), &storedPair{})
	cert, errCert := a.store.get(certmagic.StorageKeys.SiteCert(issuer, h.Host))
	key, errKey := a.store.get(certmagic.StorageKeys.SitePrivateKey(issuer, h.Host))
	if errCert != nil || errKey != nil || cert == last.cert && key == last.key {
		return last.pair
	}
	next := &storedPair{cert, key, last.pair}
	certPEM, errCert := a.store.key.open(cert.Name, cert.Data)
	keyPEM, errKey := a.store.key.open(key.Name, key.Data)
	if pair, err := tls.X509KeyPair(certPEM, keyPEM); cmp.Or(errCert, errKey, err) == nil { // a renewal writes them one after the other
		next.pair = &pair
	}
	h.stored.Store(next)
	return next.pair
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
