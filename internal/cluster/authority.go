package cluster

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Certificate lifetimes. Nodes and users renew a certificate when a third of its lifetime is left.
const (
	authorityLife = 20 * 365 * 24 * time.Hour
	// DefaultLife is the lifetime of a node certificate.
	DefaultLife = 30 * 24 * time.Hour
	// UserLife is the default lifetime of a user certificate.
	UserLife = 90 * 24 * time.Hour
)

// backdate returns what is subtracted from NotBefore, so that a certificate works on a clock that is
// behind its signer's. It is a day for the CA and for nodes. It stays small next to life, because
// renewal depends on the whole period.
func backdate(life time.Duration) time.Duration {
	return min(max(life/30, 10*time.Minute), 24*time.Hour)
}

// Authority is the cluster's certificate authority. Members hold it.
type Authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	// During a rotation there are two roots and keys. The first ones are cert and key, which sign.
	roots []*x509.Certificate
	keys  []*ecdsa.PrivateKey
}

// NewAuthority creates the CA for a new cluster.
func NewAuthority(cluster string, now time.Time) (*Authority, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate the CA key: %w", err)
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "holdfast cluster " + cluster}, IsCA: true, BasicConstraintsValid: true,
		MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign, NotBefore: now.Add(-backdate(authorityLife)), NotAfter: now.Add(authorityLife),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("create the CA certificate: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("create the CA certificate: %w", err)
	}
	return authorityOf([]*x509.Certificate{cert}, []*ecdsa.PrivateKey{key})
}

// ParseAuthority reads what Encode wrote.
func ParseAuthority(certPEM, keyPEM []byte) (*Authority, error) {
	roots, err := parseAll(certPEM, parseCertificate)
	if err != nil {
		return nil, fmt.Errorf("read the CA certificate: %w", err)
	}
	keys, err := parseAll(keyPEM, parseKey)
	if err != nil {
		return nil, fmt.Errorf("read the CA key: %w", err)
	}
	return authorityOf(roots, keys)
}

// authorityOf returns an Authority that signs with the first of roots. It reorders keys.
func authorityOf(roots []*x509.Certificate, keys []*ecdsa.PrivateKey) (*Authority, error) {
	i := indexOfKey(keys, roots[0])
	if i < 0 {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "the CA key does not match the CA certificate")
	}
	keys[0], keys[i] = keys[i], keys[0]
	return &Authority{cert: roots[0], key: keys[0], roots: roots, keys: keys}, nil
}

func indexOfKey(keys []*ecdsa.PrivateKey, cert *x509.Certificate) int {
	return slices.IndexFunc(keys, func(key *ecdsa.PrivateKey) bool { return key.PublicKey.Equal(cert.PublicKey) })
}

// Encode returns the certificates and keys as PEM.
func (a *Authority) Encode() (certPEM, keyPEM []byte) {
	for _, key := range a.keys {
		keyPEM = append(keyPEM, encodeKey(key)...)
	}
	return a.Certificate(), keyPEM
}

// Certificate returns the trusted roots as PEM.
func (a *Authority) Certificate() []byte { return encodeRoots(a.roots) }

// StateKeys returns the state encryption keys, with the key for writing first. They are derived
// from the CA's private keys, so they reach the same nodes and backups, and are rotated with them.
func (a *Authority) StateKeys() [][32]byte {
	var out [][32]byte
	for _, key := range a.keys {
		secret, err := key.Bytes()
		if err == nil {
			secret, err = hkdf.Key(sha256.New, secret, nil, "holdfast state encryption", 32)
		}
		if err != nil {
			panic("derive the state's key: " + err.Error()) // the curve and the size are known
		}
		out = append(out, [32]byte(secret))
	}
	return out
}

// Fingerprint returns the hex SHA-256 of the CA certificate. Join tokens use it to identify the CA.
func (a *Authority) Fingerprint() string { return fingerprint(a.cert) }

func fingerprint(cert *x509.Certificate) string {
	sum := sha256.Sum256(cert.Raw)
	return hex.EncodeToString(sum[:])
}

// Grant holds the parameters of a certificate to issue.
type Grant struct {
	Identity Identity // if KeyDigest is set, only that key is certified
	Member   bool     // adds MemberName to the DNS names
	Now      time.Time
	Life     time.Duration // default DefaultLife
}

// Issue generates a key and its credentials locally, on a node that holds the CA.
func (a *Authority) Issue(g Grant) (*Credentials, error) {
	key, err := NewKey()
	if err != nil {
		return nil, err
	}
	request, err := Request(key)
	if err != nil {
		return nil, err
	}
	cert, err := a.Sign(request, g)
	if err != nil {
		return nil, err
	}
	return NewCredentials(a.Certificate(), cert, key)
}

// Sign issues a PEM certificate for the public key of a CSR and ignores its other fields. It
// returns ErrInvalid if the CSR is not signed with that key.
func (a *Authority) Sign(request []byte, g Grant) ([]byte, error) {
	csr, err := x509.ParseCertificateRequest(request)
	if err == nil {
		err = csr.CheckSignature()
	}
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "read certificate request: %w", err)
	}
	if _, ok := csr.PublicKey.(*ecdsa.PublicKey); !ok || !validID(g.Identity.ID) {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "certificate request of %q: want an ECDSA key and a plain name", g.Identity.ID)
	}
	sum := sha256.Sum256(csr.RawSubjectPublicKeyInfo)
	if want := g.Identity.KeyDigest; want != "" && want != hex.EncodeToString(sum[:]) {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "certificate request of %s is for a key other than its own", g.Identity)
	}
	if g.Life == 0 {
		g.Life = DefaultLife
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: g.Identity.ID, Organization: []string{"holdfast"}},
		URIs:    []*url.URL{g.Identity.uri()}, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}, NotBefore: g.Now.Add(-backdate(g.Life)), NotAfter: g.Now.Add(g.Life),
	}
	if g.Identity.Kind == NodeKind {
		template.DNSNames = []string{nodeName(g.Identity.ID), AnyNodeName}
		template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	}
	if g.Member {
		template.DNSNames = append(template.DNSNames, MemberName)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, csr.PublicKey, a.key)
	if err != nil {
		return nil, fmt.Errorf("sign certificate of %s: %w", g.Identity, err)
	}
	return encodeCertificate(der), nil
}

// ReadGrant returns the key digest and expiry of a PEM certificate.
func ReadGrant(certPEM []byte) (keyDigest string, until time.Time, err error) {
	cert, err := parseCertificate(certPEM)
	if err != nil {
		return "", time.Time{}, err
	}
	id, err := IdentityOf(cert)
	return id.KeyDigest, cert.NotAfter, err
}

// Request creates a DER certificate signing request (CSR) for key.
func Request(key *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, fmt.Errorf("create certificate request: %w", err)
	}
	return der, nil
}

func encodeCertificate(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

func encodeKey(key *ecdsa.PrivateKey) []byte {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		panic("encode a key of P-256: " + err.Error()) // the curve is known
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

func parseCertificate(text []byte) (*x509.Certificate, error) {
	block, _ := pem.Decode(text)
	if block == nil || block.Type != "CERTIFICATE" {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "not a PEM certificate")
	}
	return x509.ParseCertificate(block.Bytes)
}

func parseKey(text []byte) (*ecdsa.PrivateKey, error) {
	block, _ := pem.Decode(text)
	if block == nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "not a PEM key")
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, err
	}
	if ecdsaKey, ok := key.(*ecdsa.PrivateKey); ok {
		return ecdsaKey, nil
	}
	return nil, holdfast.Errorf(holdfast.ErrInvalid, "want an ECDSA key")
}

func encodeRoots(roots []*x509.Certificate) (text []byte) {
	for _, root := range roots {
		text = append(text, encodeCertificate(root.Raw)...)
	}
	return text
}

// parseAll parses each PEM block of text. There must be at least one.
func parseAll[T any](text []byte, parse func([]byte) (T, error)) (all []T, err error) {
	for {
		block, rest := pem.Decode(text)
		if block == nil && len(all) > 0 {
			return all, nil
		}
		one, err := parse(text)
		if err != nil {
			return nil, err
		}
		all, text = append(all, one), rest
	}
}
