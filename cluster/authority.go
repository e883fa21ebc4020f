package cluster

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"math/big"
	"net/url"
	"time"

	"github.com/holdfast/holdfast"
)

// Lives of certificates. Nodes and users renew theirs when a third is left.
const (
	authorityLife = 20 * 365 * 24 * time.Hour
	// DefaultLife is how long a node's certificate is good.
	DefaultLife = 30 * 24 * time.Hour
	// UserLife is how long a user's is, unless another life is asked for.
	UserLife = 90 * 24 * time.Hour
	// early is how far before now a certificate begins, for clocks that go behind.
	early = 10 * time.Minute
)

// Authority is the cluster's certificate authority. Members hold it.
type Authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// NewAuthority founds a cluster.
func NewAuthority(cluster string, now time.Time) (*Authority, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("make the cluster's key: %w", err)
	}
	template := &x509.Certificate{
		SerialNumber: serial(), Subject: pkix.Name{CommonName: "holdfast cluster " + cluster}, IsCA: true, BasicConstraintsValid: true,
		MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign, NotBefore: now.Add(-early), NotAfter: now.Add(authorityLife),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("make the cluster's certificate: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("make the cluster's certificate: %w", err)
	}
	return &Authority{cert: cert, key: key}, nil
}

// ParseAuthority reads what Encode wrote.
func ParseAuthority(certPEM, keyPEM []byte) (*Authority, error) {
	cert, err := parseCertificate(certPEM)
	if err != nil {
		return nil, fmt.Errorf("read the cluster's certificate: %w", err)
	}
	key, err := parseKey(keyPEM)
	if err != nil {
		return nil, fmt.Errorf("read the cluster's key: %w", err)
	}
	if !key.PublicKey.Equal(cert.PublicKey) {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "the cluster's key is not that of its certificate")
	}
	return &Authority{cert: cert, key: key}, nil
}

// Encode returns certificate and key as PEM.
func (a *Authority) Encode() (certPEM, keyPEM []byte) {
	return encodeCertificate(a.cert.Raw), encodeKey(a.key)
}

// Certificate is what everybody trusts, as PEM.
func (a *Authority) Certificate() []byte { return encodeCertificate(a.cert.Raw) }

// Fingerprint names the authority in tokens: SHA-256 of its certificate, hexadecimal.
func (a *Authority) Fingerprint() string { return fingerprint(a.cert) }

func fingerprint(cert *x509.Certificate) string {
	sum := sha256.Sum256(cert.Raw)
	return hex.EncodeToString(sum[:])
}

// Grant is what a certificate is asked for.
type Grant struct {
	Identity Identity // with a KeyDigest, only that key is certified
	Member   bool     // also named MemberName
	Now      time.Time
	Life     time.Duration // default DefaultLife
}

// Issue makes a key and the credentials for it, of whoever is where the authority is.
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

// Sign makes a certificate, PEM, for the key of a certificate request; nothing else of the request is taken over.
// Without the key that the request is for, it cannot have been made: ErrInvalid.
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
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "certificate request of %s is for another key than its own", g.Identity)
	}
	if g.Life == 0 {
		g.Life = DefaultLife
	}
	template := &x509.Certificate{
		SerialNumber: serial(), Subject: pkix.Name{CommonName: g.Identity.ID, Organization: []string{"holdfast"}},
		URIs: []*url.URL{g.Identity.uri()}, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}, NotBefore: g.Now.Add(-early), NotAfter: g.Now.Add(g.Life),
	}
	if g.Identity.Kind == NodeKind {
		template.DNSNames = []string{nodeName(g.Identity.ID)}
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

// ReadGrant returns the digest of the key that a certificate, PEM, is for, and when it ends.
func ReadGrant(certPEM []byte) (keyDigest string, until time.Time, err error) {
	cert, err := parseCertificate(certPEM)
	if err != nil {
		return "", time.Time{}, err
	}
	id, err := IdentityOf(cert)
	return id.KeyDigest, cert.NotAfter, err
}

// Request makes a certificate request for key; its private half stays where it is.
func Request(key *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, fmt.Errorf("make certificate request: %w", err)
	}
	return der, nil
}

func serial() *big.Int {
	var b [16]byte
	rand.Read(b[:])
	b[0] &= 0x7f
	return new(big.Int).SetBytes(b[:])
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
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "not a certificate in PEM")
	}
	return x509.ParseCertificate(block.Bytes)
}

func parseKey(text []byte) (*ecdsa.PrivateKey, error) {
	block, _ := pem.Decode(text)
	if block == nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "not a key in PEM")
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
