// Package cert manages the gateway's certificates and selects one for each TLS handshake by server
// name.
//
//	routes ─► Apply ─► hosts ◄── handshake
//	                     ├── files: a certificate and key from the app's secrets
//	                     ├── authority: the cluster's local CA, for development
//	                     └── acme: certmagic obtains and renews certificates
//	                           └── certStore: keys, accounts and certificates, encrypted in the store
//
// May import package holdfast, store, sys/zaplog and libraries.
package cert

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// State is the part of the store that this package uses.
type State interface {
	Snapshot() *store.Snapshot
	Update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error
	Campaign(ctx context.Context, election, holder string, ttl time.Duration) (*store.Leadership, error)
}

// Config configures a Manager. State, KeyFile and Log are required.
type Config struct {
	State State
	// Node is the ID of the gateway's node. A worker cannot write to the store, so its gateway serves what members' gateways obtain.
	Node string
	// KeyFile holds the key that encrypts stored values, as 64 hexadecimal digits. All gateways of
	// a cluster use the same key. The file must be readable only by its owner.
	KeyFile string
	ACME    ACME
	Log     *slog.Logger
	Now     func() time.Time // time.Now

	check time.Duration // renewal check interval; 0 is certmagic's default
}

// ACME configures the certificate authority for "tls: auto".
type ACME struct {
	URL   string         // directory URL; default Let's Encrypt
	Email string         // of the account; may be ""
	Roots *x509.CertPool // trusted roots for URL; default the system's
	// HTTP and HTTPS are the addresses on which the gateway serves challenges. "" disables that
	// challenge type.
	HTTP, HTTPS string
}

// Want is a host that needs a certificate.
type Want struct {
	Host      string // "" any; "*.example.com" one label; lower case
	From      holdfast.CertSource
	Cert, Key *holdfast.File // for CertFiles; nil if not in the store yet
}

// Manager manages the certificates of one gateway. Safe for concurrent use.
type Manager struct {
	cfg   Config
	store *certStore
	local *authority
	acme  *acme
	hosts atomic.Pointer[hosts]
}

// New returns a Manager that has no hosts yet.
func New(cfg Config) (*Manager, error) {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	v, err := newCertStore(cfg.State, cfg.KeyFile, cfg.Now)
	if err != nil {
		return nil, err
	}
	m := &Manager{cfg: cfg, store: v, local: newAuthority(v, cfg.Now), acme: newACME(cfg, v)}
	m.hosts.Store(&hosts{})
	return m, nil
}

// Close stops certificate renewal.
func (m *Manager) Close() { m.acme.close() }

// Apply sets the hosts that need certificates. If a host appears twice, the first entry wins. Only
// one goroutine may call it at a time.
func (m *Manager) Apply(wants []Want) {
	was, now := m.hosts.Load(), &hosts{byName: map[string]*host{}}
	var managed []string
	var local bool
	for _, w := range wants {
		if now.byName[w.Host] != nil {
			continue
		}
		h := was.byName[w.Host]
		if h == nil || h.Want != w {
			h = m.newHost(w)
		}
		now.byName[w.Host] = h
		if w.From == holdfast.CertAuto {
			managed = append(managed, w.Host)
		}
		local = local || w.From == holdfast.CertLocal
	}
	if len(managed) > 0 {
		m.acme.open() // on a worker too, which answers challenges
	}
	m.hosts.Store(now)
	if m.cfg.State.Snapshot().NodeStatus(m.cfg.Node).Role == holdfast.RoleWorker {
		managed = nil
	} else if local {
		m.local.prepare()
	}
	slices.Sort(managed)
	m.acme.manage(managed)
}

func (m *Manager) newHost(w Want) *host {
	h := &host{Want: w}
	if w.From != holdfast.CertFiles {
		return h
	}
	if w.Cert == nil || w.Key == nil {
		h.err = errors.New("its certificate is not in the store yet")
		return h
	}
	pair, err := tls.X509KeyPair(w.Cert.Data, w.Key.Data)
	if err != nil {
		h.err = err
		m.cfg.Log.Error("certificate cannot be used", "host", w.Host, "cert", w.Cert.Name, "key", w.Key.Name, "err", err)
		return h
	}
	h.pair = &pair
	return h
}

// host is a Want with its parsed certificate.
type host struct {
	Want
	pair *tls.Certificate // CertFiles
	err  error

	stored atomic.Pointer[storedPair] // CertAuto
}

// hosts is an immutable set of hosts.
type hosts struct{ byName map[string]*host }

// find returns the host for name: an exact match, a wildcard, or the catch-all.
func (h *hosts) find(name string) *host {
	if found := h.byName[name]; found != nil && name != "" {
		return found
	}
	if i := strings.IndexByte(name, '.'); i > 0 {
		if found := h.byName["*"+name[i:]]; found != nil {
			return found
		}
	}
	return h.byName[""]
}

// Ready reports whether a certificate is available for name, a Host header without its port.
func (m *Manager) Ready(name string) bool {
	h := m.hosts.Load().find(name)
	switch {
	case h == nil:
		return false
	case h.From == holdfast.CertAuto:
		return m.acme.has(name) || m.acme.stored(h) != nil
	}
	return h.err == nil
}

// Validity is the period in which a certificate is valid.
type Validity struct{ From, Until time.Time }

// Certificates returns the validity of each host's newest certificate. It omits those of the local CA, which are issued on demand.
func (m *Manager) Certificates() map[string]Validity {
	all := map[string]Validity{}
	for name, h := range m.hosts.Load().byName {
		add := func(leaf *x509.Certificate) {
			if leaf != nil && leaf.NotAfter.After(all[name].Until) {
				all[name] = Validity{leaf.NotBefore, leaf.NotAfter}
			}
		}
		if h.pair != nil {
			add(h.pair.Leaf)
		} else if c := m.acme.use.Load(); c != nil && h.From == holdfast.CertAuto {
			for _, obtained := range c.cache.AllMatchingCertificates(name) {
				add(obtained.Leaf)
			}
			if pair := m.acme.stored(h); pair != nil && !m.acme.has(name) {
				add(pair.Leaf)
			}
		}
	}
	return all
}

// TLS returns the server configuration: TLS 1.3, or TLS 1.2 with forward secrecy and authenticated
// encryption only.
func (m *Manager) TLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12,
		CipherSuites: []uint16{ // for TLS 1.2; all TLS 1.3 suites qualify
			tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
			tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
			tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
		},
		NextProtos:     []string{"h2", "http/1.1", acmeProtocol},
		GetCertificate: m.certificate,
	}
}

// certificate selects the certificate for a handshake.
func (m *Manager) certificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	if slices.Contains(hello.SupportedProtos, acmeProtocol) {
		return m.acme.certificate(hello)
	}
	name := strings.TrimSuffix(strings.ToLower(hello.ServerName), ".")
	h := m.hosts.Load().find(name)
	switch {
	case h == nil:
		return nil, fmt.Errorf("no certificate for %q", hello.ServerName)
	case h.err != nil:
		return nil, h.err
	case h.From == holdfast.CertAuto:
		if !m.acme.has(name) {
			if pair := m.acme.stored(h); pair != nil {
				return pair, nil
			}
		}
		return m.acme.certificate(hello)
	case h.From == holdfast.CertLocal:
		return m.local.leaf(hello.Context(), leafName(name, hello))
	}
	return h.pair, nil
}

// leafName returns the name to issue a certificate for: name, or the local address if the client
// sent no SNI.
func leafName(name string, hello *tls.ClientHelloInfo) string {
	if name != "" || hello.Conn == nil {
		return name
	}
	host, _, _ := strings.Cut(hello.Conn.LocalAddr().String(), "%")
	if i := strings.LastIndexByte(host, ':'); i >= 0 {
		host = strings.Trim(host[:i], "[]")
	}
	return host
}

// Challenge serves an ACME challenge and reports whether r was one.
func (m *Manager) Challenge(w http.ResponseWriter, r *http.Request) bool {
	return m.acme.challenge(w, r)
}

// LocalRoot returns the PEM root certificate of the CA for "tls: local". The first call in a
// cluster creates it.
func (m *Manager) LocalRoot(ctx context.Context) ([]byte, error) { return m.local.root(ctx) }
