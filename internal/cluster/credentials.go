package cluster

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// File names in a credentials directory. Other code, such as etcd's peer transport, reads them by
// name.
const (
	RootFile = "ca.crt" // trusted CAs
	CertFile = "node.crt"
	KeyFile  = "node.key"
	authFile = "ca.key" // members only
)

// Credentials hold a certificate, its key and the trusted CAs. They are safe for concurrent use. A
// renewed certificate takes effect at the next handshake.
type Credentials struct {
	dir   string // "" when they are in memory only
	key   *ecdsa.PrivateKey
	roots []*x509.Certificate // two during a rotation; the first signs
	pool  *x509.CertPool

	mu   sync.Mutex
	cert *tls.Certificate
	id   Identity
}

// NewKey generates a private key for a node or user.
func NewKey() (*ecdsa.PrivateKey, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate key: %w", err)
	}
	return key, nil
}

// NewCredentials builds credentials from PEM. It returns ErrInvalid if the certificate does not
// match key or is not signed by a root.
func NewCredentials(rootPEM, certPEM []byte, key *ecdsa.PrivateKey) (*Credentials, error) {
	roots, err := parseAll(rootPEM, parseCertificate)
	if err != nil {
		return nil, fmt.Errorf("read the CA certificate: %w", err)
	}
	c := &Credentials{key: key, roots: roots, pool: x509.NewCertPool()}
	for _, root := range roots {
		c.pool.AddCert(root)
	}
	if err := c.use(certPEM); err != nil {
		return nil, err
	}
	return c, nil
}

// ReadCredentials loads credentials written by Save. It returns ErrNotFound if there are none.
func ReadCredentials(dir string) (*Credentials, error) {
	var texts [3][]byte
	for i, name := range []string{RootFile, CertFile, KeyFile} {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if errors.Is(err, fs.ErrNotExist) {
			return nil, holdfast.Errorf(holdfast.ErrNotFound, "no credentials in %s", dir)
		}
		if err != nil {
			return nil, fmt.Errorf("read credentials: %w", err)
		}
		texts[i] = text
	}
	key, err := parseKey(texts[2])
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", filepath.Join(dir, KeyFile), err)
	}
	c, err := NewCredentials(texts[0], texts[1], key)
	if err != nil {
		return nil, fmt.Errorf("read credentials in %s: %w", dir, err)
	}
	c.dir = dir
	return c, nil
}

// Save writes the credentials to dir, readable only by the owner. Renew writes there too. The
// certificate is written last, so an incomplete directory counts as having no credentials.
func (c *Credentials) Save(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("save credentials: %w", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dir = dir
	for _, f := range []struct {
		name string
		text []byte
	}{{KeyFile, encodeKey(c.key)}, {RootFile, c.Root()}, {CertFile, encodeCertificate(c.cert.Leaf.Raw)}} {
		if err := durable.Write(filepath.Join(dir, f.name), f.text); err != nil {
			return fmt.Errorf("save credentials: %w", err)
		}
	}
	return nil
}

// Renew installs a new certificate for the same key.
func (c *Credentials) Renew(certPEM []byte) error {
	if err := c.use(certPEM); err != nil {
		return err
	}
	if c.dir == "" {
		return nil
	}
	if err := durable.Write(filepath.Join(c.dir, CertFile), certPEM); err != nil {
		return fmt.Errorf("save renewed certificate: %w", err)
	}
	return nil
}

// Follow takes over the certificate of newer, which another process may have renewed. It reports false, and changes nothing,
// if the key or the trusted CAs differ.
func (c *Credentials) Follow(newer *Credentials) bool {
	if !c.key.Equal(newer.key) || !slices.Equal(c.Trusted(), newer.Trusted()) {
		return false
	}
	cert, id := newer.certificate(), newer.Identity()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cert, c.id = cert, id
	return true
}

func (c *Credentials) use(certPEM []byte) error {
	leaf, err := parseCertificate(certPEM)
	if err != nil {
		return fmt.Errorf("read certificate: %w", err)
	}
	id, err := IdentityOf(leaf)
	if err != nil {
		return err
	}
	root := issuerOf(leaf, c.roots)
	if !c.key.PublicKey.Equal(leaf.PublicKey) || root == nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "certificate of %s does not match this key and cluster", id)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cert, c.id = &tls.Certificate{Certificate: [][]byte{leaf.Raw, root.Raw}, PrivateKey: c.key, Leaf: leaf}, id
	return nil
}

// issuerOf returns the root that signed leaf, or nil.
func issuerOf(leaf *x509.Certificate, roots []*x509.Certificate) *x509.Certificate {
	for _, root := range roots {
		if leaf.CheckSignatureFrom(root) == nil {
			return root
		}
	}
	return nil
}

// Trusted returns the fingerprints of the trusted authorities: two during a rotation.
func (c *Credentials) Trusted() (fingerprints []string) {
	for _, root := range c.roots {
		fingerprints = append(fingerprints, fingerprint(root))
	}
	return fingerprints
}

// Request creates a CSR for the credentials' key.
func (c *Credentials) Request() ([]byte, error) { return Request(c.key) }

// Identity returns the identity in the certificate.
func (c *Credentials) Identity() Identity {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.id
}

// Member reports whether the certificate names a member.
func (c *Credentials) Member() bool { return c.Identity().Member }

// RenewAt returns when the certificate should be renewed, which is when a third of its lifetime is
// left.
func (c *Credentials) RenewAt() time.Time {
	leaf := c.certificate().Leaf
	return leaf.NotAfter.Add(-leaf.NotAfter.Sub(leaf.NotBefore) / 3)
}

// Validity returns the period in which the certificate is valid.
func (c *Credentials) Validity() (from, until time.Time) {
	leaf := c.certificate().Leaf
	return leaf.NotBefore, leaf.NotAfter
}

// Expired reports whether the certificate has expired.
func (c *Credentials) Expired() bool { return time.Now().After(c.certificate().Leaf.NotAfter) }

// Fingerprint returns the fingerprint of the signing CA.
func (c *Credentials) Fingerprint() string { return fingerprint(c.roots[0]) }

// Root returns the trusted CA certificates as PEM.
func (c *Credentials) Root() []byte { return encodeRoots(c.roots) }

func (c *Credentials) certificate() *tls.Certificate {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cert
}

// SaveAuthority writes the authority's key beside a member's credentials.
func SaveAuthority(dir string, a *Authority) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("save the CA key: %w", err)
	}
	certPEM, keyPEM := a.Encode()
	err := durable.Write(filepath.Join(dir, authFile), keyPEM) // key first: a certificate must never exist without its key
	if err == nil {
		err = durable.Write(filepath.Join(dir, RootFile), certPEM)
	}
	if err != nil {
		return fmt.Errorf("save the CA key: %w", err)
	}
	return nil
}

// ReadAuthority loads the CA written by SaveAuthority. It returns ErrNotFound if this node does not
// have the key.
func ReadAuthority(dir string) (*Authority, error) {
	keyPEM, err := os.ReadFile(filepath.Join(dir, authFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "the CA key is not on this node")
	}
	if err != nil {
		return nil, fmt.Errorf("read the CA key: %w", err)
	}
	certPEM, err := os.ReadFile(filepath.Join(dir, RootFile))
	if err != nil {
		return nil, fmt.Errorf("read the CA certificate: %w", err)
	}
	return ParseAuthority(certPEM, keyPEM)
}

// RemoveAuthority deletes the CA key from a node that is no longer a member. It is idempotent.
func RemoveAuthority(dir string) error {
	if err := os.Remove(filepath.Join(dir, authFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove the CA key: %w", err)
	}
	return nil
}
