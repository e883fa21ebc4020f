package cluster

import (
	"crypto/ecdsa"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// RetiredFile lists the fingerprints of the authorities that a node has trusted, one per line.
const RetiredFile = "ca.retired"

// rootsIn returns what RootFile holds in r's phase.
func rootsIn(r *holdfast.Rotation) []byte {
	switch r.Phase {
	case holdfast.RotationTrust:
		return []byte(r.Old + r.New)
	case holdfast.RotationSwitch:
		return []byte(r.New + r.Old)
	default:
		return []byte(r.New)
	}
}

// FingerprintOf returns the fingerprint of a PEM certificate, or "" if it does not parse.
func FingerprintOf(certPEM string) string {
	cert, err := parseCertificate([]byte(certPEM))
	if err != nil {
		return ""
	}
	return fingerprint(cert)
}

// Signer returns the certificate, PEM, that a signs with.
func (a *Authority) Signer() string { return string(encodeCertificate(a.cert.Raw)) }

// HasKey reports whether a has the private key of a certificate in PEM.
func (a *Authority) HasKey(certPEM string) bool {
	cert, err := parseCertificate([]byte(certPEM))
	return err == nil && indexOfKey(a.keys, cert) >= 0
}

// WithKeys returns a with the private keys of other added. It trusts and signs as before.
func (a *Authority) WithKeys(other *Authority) *Authority {
	next := *a
	next.keys = slices.Concat(a.keys, other.keys)
	return &next
}

// IssuedFor reports whether the certificate was issued by the CA that signs in r's phase.
func (c *Credentials) IssuedFor(r *holdfast.Rotation) bool {
	signer, err := parseCertificate(rootsIn(r))
	return err == nil && c.certificate().Leaf.CheckSignatureFrom(signer) == nil
}

// InPhase reports whether these credentials trust and present what r's phase asks for.
func (c *Credentials) InPhase(r *holdfast.Rotation) bool {
	return slices.Equal(c.Root(), rootsIn(r)) && c.IssuedFor(r)
}

// SavePhase writes the trusted roots of r's phase to the credentials' directory. A member passes its authority, with the new key;
// it keeps the keys of those roots and no others. The change takes effect when the directory is read again. After a crash the directory
// is usable, and SavePhase may be repeated.
func (c *Credentials) SavePhase(r *holdfast.Rotation, a *Authority) error {
	roots, err := parseAll(rootsIn(r), parseCertificate)
	if err != nil {
		return fmt.Errorf("read the rotation's certificates: %w", err)
	}
	if issuerOf(c.certificate().Leaf, roots) == nil {
		return holdfast.Errorf(holdfast.ErrConflict, "phase %s would not trust this node's own certificate", r.Phase)
	}
	known, err := c.EverTrusted()
	if err != nil {
		return err
	}
	if err := durable.Write(filepath.Join(c.dir, RetiredFile), []byte(strings.Join(known, "\n")+"\n")); err != nil {
		return err
	}
	if a == nil {
		return durable.Write(filepath.Join(c.dir, RootFile), encodeRoots(roots))
	}
	var keys []*ecdsa.PrivateKey
	for _, root := range roots {
		i := indexOfKey(a.keys, root)
		if i < 0 {
			return holdfast.Errorf(holdfast.ErrNotFound, "this node lacks the key of CA %.16s", fingerprint(root))
		}
		keys = append(keys, a.keys[i])
	}
	if a, err = authorityOf(roots, keys); err != nil {
		return err
	}
	return SaveAuthority(c.dir, a)
}

// EverTrusted returns the fingerprints of the current and former authorities. They identify the cluster in old join tokens.
func (c *Credentials) EverTrusted() ([]string, error) {
	text, err := os.ReadFile(filepath.Join(c.dir, RetiredFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the previous CAs: %w", err)
	}
	all := append(strings.Fields(string(text)), c.Trusted()...)
	slices.Sort(all)
	return slices.Compact(all), nil
}
