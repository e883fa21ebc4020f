package cluster

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast"
)

// Identity is whom a certificate was given to. It stands in the certificate as a URI, holdfast://CLUSTER/KIND/ID.
type Identity struct {
	Cluster string
	Kind    Kind
	ID      string // a node's ID, a user's name
	// KeyDigest is that of the certificate's key, SHA-256 in hexadecimal. An admission is for one key.
	KeyDigest string
	// Member says that the certificate has MemberName. The state says whether its holder still is a member.
	Member bool
}

// Kind of an identity.
type Kind string

// Kinds.
const (
	NodeKind Kind = "node"
	UserKind Kind = "user"
)

// Key names the identity in the state.
func (i Identity) Key() string { return string(i.Kind) + "/" + i.ID }

func (i Identity) String() string { return string(i.Kind) + " " + i.ID }

func (i Identity) uri() *url.URL {
	return &url.URL{Scheme: "holdfast", Host: i.Cluster, Path: "/" + i.Key()}
}

// IdentityOf reads the identity of a certificate that was verified already; ErrInvalid when it has none.
func IdentityOf(cert *x509.Certificate) (Identity, error) {
	for _, u := range cert.URIs {
		kind, id, ok := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/")
		if u.Scheme != "holdfast" || !ok || !validID(id) || u.Host == "" {
			continue
		}
		if k := Kind(kind); k == NodeKind || k == UserKind {
			sum := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
			return Identity{
				Cluster: u.Host, Kind: k, ID: id, KeyDigest: hex.EncodeToString(sum[:]), Member: slices.Contains(cert.DNSNames, MemberName),
			}, nil
		}
	}
	return Identity{}, holdfast.Errorf(holdfast.ErrInvalid, "certificate of %s names no node and no user", cert.Subject)
}

// Admitted says whether a holder of a valid certificate may talk, by what the state holds of him: nil is nothing.
// ErrNotFound when he may not, or not with this key.
func Admitted(a *holdfast.Admission, id Identity) error {
	switch {
	case a == nil:
		return holdfast.Errorf(holdfast.ErrNotFound, "%s was never admitted", id)
	case !a.Removed.IsZero():
		return holdfast.Errorf(holdfast.ErrNotFound, "%s was removed at %s", id, a.Removed.UTC().Format(time.RFC3339))
	case a.KeyDigest != id.KeyDigest:
		return holdfast.Errorf(holdfast.ErrNotFound, "%s has a certificate for another key now", id)
	}
	return nil
}

// ValidName reports whether a user may be called so.
func ValidName(name string) bool { return validID(name) }

// validID permits what is safe in keys, DNS names and paths.
func validID(id string) bool {
	if id == "" || len(id) > 63 || id[0] == '-' || id[0] == '.' {
		return false
	}
	for _, c := range []byte(id) {
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '-', c == '_', c == '.', c == '@':
		default:
			return false
		}
	}
	return true
}

// nodeName is the DNS name in a node's certificate, by which whoever dials it knows that it is the one meant.
func nodeName(id string) string { return id + ".node.holdfast" }

// MemberName is the DNS name that only certificates of members have.
const MemberName = "member.holdfast"
